//! Validation of uploaded archives: plain ustar with only directories and regular files.

use std::collections::BTreeMap;
use std::io::{self, Read};

use nervix_wire::types::{ResourceEntry, ResourceEntryContent, ResourceFile};

use crate::archive::spool::Spool;

const BLOCK_BYTES: u64 = 512;
/// Two empty blocks end a tar.
const END_MARKER_BYTES: u64 = 2 * BLOCK_BYTES;
const MAX_FILES: usize = 1_000_000;

#[derive(Debug)]
pub(crate) struct Contents {
    /// Sorted by path.
    pub entries: Vec<ResourceEntry>,
    pub files: u64,
    pub bytes: u64,
}

/// Validates an archive and lists its entries.
pub(crate) fn read(archive: &Spool) -> Result<Contents, String> {
    if !has_end_marker(archive).map_err(|error| error.to_string())? {
        return Err("the archive has no tar end marker".to_owned());
    }
    let mut by_path = BTreeMap::new();
    let mut contents = Contents {
        entries: Vec::new(),
        files: 0,
        bytes: 0,
    };
    let tar_error = |error: io::Error| format!("the archive is not a valid tar: {error}");
    let mut tar = tar::Archive::new(archive.reader());
    for entry in tar.entries().map_err(tar_error)? {
        let mut entry = entry.map_err(tar_error)?;
        let path = String::from_utf8(entry.path_bytes().into_owned())
            .map_err(|_| "a name in the archive is not UTF-8".to_owned())?;
        let kind = entry.header().entry_type();
        let is_ustar = entry.header().as_ustar().is_some() || entry.header().as_gnu().is_some();
        if !is_ustar || entry.pax_extensions().map_err(tar_error)?.is_some() {
            return Err(format!("`{path}` is not a plain ustar entry"));
        }
        let content = if kind.is_dir() {
            ResourceEntryContent::ResourceDirectory
        } else if kind.is_file() {
            let mut hasher = blake3::Hasher::new();
            let size = io::copy(&mut entry, &mut hasher).map_err(tar_error)?;
            contents.files += 1;
            contents.bytes = contents.bytes.saturating_add(size);
            ResourceEntryContent::ResourceFile(ResourceFile {
                size,
                checksum: hasher.finalize().to_hex().to_string(),
            })
        } else {
            return Err(format!(
                "`{path}` is neither a directory nor a regular file"
            ));
        };
        let path = path.strip_suffix('/').unwrap_or(&path).to_owned();
        if path.split('/').any(|name| matches!(name, "" | "." | "..")) {
            return Err(format!("`{path}` is not a safe relative path"));
        }
        if by_path.len() == MAX_FILES {
            return Err(format!("the archive holds more than {MAX_FILES} files"));
        }
        if by_path.insert(path.clone(), content).is_some() {
            return Err(format!("`{path}` appears twice in the archive"));
        }
    }
    contents.entries = by_path
        .into_iter()
        .map(|(path, content)| ResourceEntry { path, content })
        .collect();
    Ok(contents)
}

fn has_end_marker(archive: &Spool) -> io::Result<bool> {
    if !archive.bytes.is_multiple_of(BLOCK_BYTES) || archive.bytes < END_MARKER_BYTES {
        return Ok(false);
    }
    let mut end = Vec::new();
    archive
        .part(
            archive.bytes.saturating_sub(END_MARKER_BYTES),
            END_MARKER_BYTES,
        )
        .read_to_end(&mut end)?;
    Ok(end.iter().all(|byte| *byte == 0))
}
