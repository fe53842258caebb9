//! Packs a directory into a reproducible tar archive.
//!
//! Entries are directories and regular files, depth first and in byte order of their names, with
//! fixed owners, modes and timestamps.

use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::path::{Path, PathBuf};

use tar::{Builder, EntryType, Header};

use super::{AbortSignal, Source};

/// Packs a directory's contents into an anonymous temporary file.
pub(super) fn pack(directory: &Path, abort: &AbortSignal) -> Result<Source, String> {
    let archive = tempfile::tempfile().map_err(write_error)?;
    let mut tar = Builder::new(BufWriter::with_capacity(1 << 20, archive));
    add(&mut tar, directory, abort)?;
    let buffered = tar.into_inner().map_err(write_error)?;
    let mut archive = buffered
        .into_inner()
        .map_err(|error| write_error(error.into_error()))?;
    archive.flush().map_err(write_error)?;
    Source::from_file(&mut archive, abort)
}

/// Returns the path and the archive path of each entry of a directory, last entry first.
fn list(directory: &Path, name: &Path) -> Result<Vec<(PathBuf, PathBuf)>, String> {
    let mut entries = fs::read_dir(directory)
        .and_then(|entries| {
            entries
                .map(|entry| Ok(entry?.file_name()))
                .collect::<io::Result<Vec<_>>>()
        })
        .map_err(|error| format!("{} cannot be read: {error}", directory.display()))?;
    entries.sort_by(|a, b| b.as_encoded_bytes().cmp(a.as_encoded_bytes()));
    let paths = |entry| (directory.join(entry), name.join(entry));
    Ok(entries.iter().map(paths).collect())
}

/// Adds a directory's contents. It does not recurse, because the input chooses the depth.
fn add(tar: &mut Builder<impl Write>, directory: &Path, abort: &AbortSignal) -> Result<(), String> {
    let mut pending = list(directory, Path::new(""))?;
    while let Some((path, name)) = pending.pop() {
        abort.check()?;
        let read_error = |error| format!("{} cannot be read: {error}", path.display());
        let kind = fs::symlink_metadata(&path).map_err(read_error)?.file_type();
        let mut header = Header::new_ustar();
        header.set_mtime(0);
        header.set_uid(0);
        header.set_gid(0);
        if kind.is_dir() {
            header.set_entry_type(EntryType::Directory);
            header.set_mode(0o755);
            header.set_size(0);
            // Joining "" appends the trailing slash that marks a directory.
            tar.append_data(&mut header, name.join(""), io::empty())
                .map_err(write_error)?;
            pending.extend(list(&path, &name)?);
        } else if kind.is_file() {
            let file = File::open(&path).map_err(read_error)?;
            let size = file.metadata().map_err(read_error)?.len();
            header.set_entry_type(EntryType::Regular);
            header.set_mode(0o644);
            header.set_size(size);
            let mut reader = ExactReader {
                file: BufReader::with_capacity(1 << 20, file),
                remaining: size,
                error: None,
                abort,
            };
            let added = tar.append_data(&mut header, &name, &mut reader);
            if let Some(reason) = reader.error {
                return Err(format!("{} {reason}", path.display()));
            }
            added.map_err(write_error)?;
        } else {
            let description = if kind.is_symlink() {
                "a link"
            } else {
                "a special file"
            };
            return Err(format!(
                "{} is {description}: only directories and regular files can be uploaded",
                path.display()
            ));
        }
    }
    Ok(())
}

fn write_error(error: io::Error) -> String {
    format!(
        "the archive cannot be written to {}: {error}; set TMPDIR to use another directory",
        std::env::temp_dir().display()
    )
}

/// Reads exactly the size recorded in the tar header, or fails.
struct ExactReader<'a> {
    file: BufReader<File>,
    remaining: u64,
    error: Option<String>,
    abort: &'a AbortSignal,
}

impl Read for ExactReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.abort.check().and_then(|()| {
            let read = (&mut self.file).take(self.remaining).read(buffer);
            read.map_err(|error| format!("cannot be read: {error}"))
        });
        let reason = match read {
            Ok(0) if self.remaining > 0 => "became shorter while it was packed".to_owned(),
            Ok(read) => {
                self.remaining = self.remaining.saturating_sub(read as u64);
                return Ok(read);
            }
            Err(reason) => reason,
        };
        self.error = Some(reason);
        Err(io::Error::other("incomplete file"))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used)]
mod tests {
    use super::*;

    fn tree() -> tempfile::TempDir {
        let tree = tempfile::tempdir().unwrap();
        let long = "n".repeat(120);
        fs::create_dir_all(tree.path().join("b/empty")).unwrap();
        fs::create_dir(tree.path().join(&long)).unwrap();
        for (name, text) in [("b.txt", "second"), ("b/a", "first"), ("B", "capital")] {
            fs::write(tree.path().join(name), text).unwrap();
        }
        fs::write(tree.path().join(&long).join(&long), vec![7; 70_000]).unwrap();
        tree
    }

    fn names(source: &mut Source) -> Vec<String> {
        use std::io::Seek;
        source.file.rewind().unwrap();
        let mut archive = tar::Archive::new(&source.file);
        let entries = archive.entries().unwrap();
        entries
            .map(|entry| {
                let path = entry.unwrap().path().unwrap().display().to_string();
                path.replace(&"n".repeat(120), "<long>")
            })
            .collect()
    }

    // rule: U-1, U-2
    #[test]
    fn archive_is_reproducible() {
        let mut source = pack(tree().path(), &AbortSignal::default()).unwrap();
        assert_eq!(
            names(&mut source),
            [
                "B",
                "b/",
                "b/a",
                "b/empty/",
                "b.txt",
                "<long>/",
                "<long>/<long>"
            ]
        );
        assert_eq!(source.size % 512, 0);
        assert_eq!(
            blake3::Hash::from_bytes(source.digest).to_hex().as_str(),
            "cee3612721474cac523480880ae9c75f95e1a1313a565425a7b97f634079dc70"
        );
    }

    // rule: U-1
    #[test]
    fn rejects_unsupported_paths() {
        let tree = tree();
        std::os::unix::fs::symlink("b.txt", tree.path().join("linked")).unwrap();
        let reason = pack(tree.path(), &AbortSignal::default()).err().unwrap();
        assert!(reason.contains("linked is a link"), "{reason}");
        let _socket = std::os::unix::net::UnixListener::bind(tree.path().join("a.sock")).unwrap();
        let reason = pack(tree.path(), &AbortSignal::default()).err().unwrap();
        assert!(reason.contains("a.sock is a special file"), "{reason}");
        let reason = pack(&tree.path().join("nothing"), &AbortSignal::default()).err();
        assert!(reason.unwrap().contains("nothing cannot be read"));
    }

    // rule: U-1
    #[test]
    fn depth_needs_no_stack() {
        const DEPTH: usize = 400;
        let tree = tempfile::tempdir().unwrap();
        fs::create_dir_all(tree.path().join("d/".repeat(DEPTH))).unwrap();
        let root = tree.path().to_owned();
        let packing = std::thread::Builder::new()
            .stack_size(256 << 10)
            .spawn(move || pack(&root, &AbortSignal::default()));
        let mut source = packing.unwrap().join().unwrap().unwrap();
        assert_eq!(names(&mut source).len(), DEPTH);
    }

    // rule: U-1
    #[test]
    fn packing_can_be_aborted() {
        let abort = AbortSignal::default();
        abort.flag.store(true, std::sync::atomic::Ordering::Relaxed);
        assert!(pack(tree().path(), &abort).is_err());
    }
}
