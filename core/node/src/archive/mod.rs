//! Storage and validation of uploaded and backed-up archives.

pub(crate) mod contents;
pub(crate) mod spool;
