"""The blocking API, generated from ``nervix_ffi.aio``. Do not edit."""
