//! Archives on their way: the files of uploads, backups and restores (U-1, A-3, A-4, RP-2).
//!
//! Owns what is kept on this machine for each of them, and the thread that each step runs on, since reading and writing files
//! blocks. Which step comes next, and what its end means, is the engine's to decide.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Read, Seek};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use nervix_engine::{ArchiveEnd, ArchiveStep, ConnId, ExecutionId, Local};
use nervix_wire::Dialect;
use tempfile::NamedTempFile;
use tokio::runtime::Handle;
use tokio::sync::Notify;

use crate::stream::Access;

mod call;
mod pack;

/// What the steps of one session need, and what they keep.
#[derive(Default)]
pub(crate) struct Archives {
    works: HashMap<ExecutionId, Arc<Work>>,
    /// How far archives came that are done with, for hosts that ask.
    arrived: HashMap<ExecutionId, (u64, u64)>,
    steps: HashMap<ConnId, Arc<GivenUp>>,
}

/// How long the calls of archives wait.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Patience {
    /// For the next frame to leave or to arrive.
    pub(crate) frame: Duration,
    /// For the reply once everything was sent.
    pub(crate) reply: Duration,
}

/// The archive of one command on this machine.
#[derive(Debug, Default)]
pub(crate) struct Work {
    done: AtomicU64,
    total: AtomicU64,
    kept: Mutex<Kept>,
}

#[derive(Debug, Default)]
enum Kept {
    #[default]
    Nothing,
    /// What an upload or a restore sends.
    Source(Source),
    /// Where a backup goes once it is whole.
    Target { file: NamedTempFile, path: PathBuf },
    /// A backup is at its place, whether or not anybody was told.
    Placed,
}

/// An archive that stays the same for all attempts.
#[derive(Debug)]
struct Source {
    file: File,
    size: u64,
    digest: [u8; 32],
}

/// Whether a step was given up.
#[derive(Default)]
struct GivenUp {
    flag: AtomicBool,
    told: Notify,
}

impl GivenUp {
    fn check(&self) -> Result<(), String> {
        match self.flag.load(Ordering::Relaxed) {
            true => Err("it was given up".to_owned()),
            false => Ok(()),
        }
    }
}

impl Archives {
    /// Starts a step; `tell` hears how it ended, unless it is given up.
    pub(crate) fn begin(
        &mut self,
        conn: ConnId,
        execution: ExecutionId,
        step: (ArchiveStep, Dialect),
        (runtime, access, patience): (&'static Handle, Access, Patience),
        tell: impl Fn(ArchiveEnd) + Clone + Send + 'static,
    ) {
        // An upload that runs again reports its progress from the start.
        self.arrived.remove(&execution);
        let work = Arc::clone(self.works.entry(execution).or_default());
        let given_up = Arc::new(GivenUp::default());
        self.steps.insert(conn, Arc::clone(&given_up));
        let told = tell.clone();
        let started = thread::Builder::new()
            .name("nervix-archive".to_owned())
            .spawn(move || {
                let end = work.run(step, runtime, access, patience, &given_up);
                drop(work);
                if given_up.check().is_ok() {
                    told(end);
                }
            });
        if let Err(error) = started {
            // Not here, where the caller holds the engine.
            let end = ArchiveEnd::Failed(format!("no thread could be started: {error}"));
            runtime.spawn(async move { tell(end) });
        }
    }

    pub(crate) fn over(&mut self, conn: ConnId) {
        self.steps.remove(&conn);
    }

    pub(crate) fn give_up(&mut self, conn: ConnId) {
        if let Some(given_up) = self.steps.remove(&conn) {
            given_up.flag.store(true, Ordering::Relaxed);
            given_up.told.notify_one();
        }
    }

    pub(crate) fn forget(&mut self, execution: ExecutionId) {
        let work = self.works.remove(&execution);
        if let Some(progress) = work.and_then(|work| work.progress()) {
            self.arrived.insert(execution, progress);
        }
    }

    /// The host let go of the command.
    pub(crate) fn released(&mut self, execution: ExecutionId) {
        self.arrived.remove(&execution);
    }

    /// The bytes of a command's archive that were moved, and all that there are; none while that is not known.
    pub(crate) fn progress(&self, execution: ExecutionId) -> Option<(u64, u64)> {
        let arrived = self.arrived.get(&execution).copied();
        arrived.or_else(|| self.works.get(&execution)?.progress())
    }
}

impl Work {
    fn progress(&self) -> Option<(u64, u64)> {
        let total = self.total.load(Ordering::Relaxed);
        (total > 0).then(|| (self.done.load(Ordering::Relaxed).min(total), total))
    }

    fn starts(&self, total: u64) {
        self.done.store(0, Ordering::Relaxed);
        self.total.store(total, Ordering::Relaxed);
    }

    fn moves(&self, bytes: usize) {
        self.done.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    fn moved(&self) -> u64 {
        self.done.load(Ordering::Relaxed)
    }

    fn run(
        &self,
        (step, dialect): (ArchiveStep, Dialect),
        runtime: &Handle,
        access: Access,
        patience: Patience,
        given_up: &GivenUp,
    ) -> ArchiveEnd {
        // A step that was given up lets go of it within one piece of the archive.
        let mut kept = self.kept.lock().unwrap_or_else(PoisonError::into_inner);
        if let ArchiveStep::Prepare(local) = &step {
            return match prepare(local, given_up) {
                Ok(ready) => {
                    *kept = ready;
                    ArchiveEnd::CallResult
                }
                Err(why) => ArchiveEnd::Failed(why),
            };
        }
        let kept = &mut *kept;
        runtime.block_on(async {
            tokio::select! {
                end = call::run(self, kept, (&step, dialect), access, patience) => end,
                () = given_up.told.notified() => ArchiveEnd::CallResult,
            }
        })
    }
}

fn prepare(local: &Local, given_up: &GivenUp) -> Result<Kept, String> {
    match local {
        Local::Directory(directory) => {
            let directory = path(directory)?;
            pack::pack(&directory, given_up).map(Kept::Source)
        }
        Local::Archive(name) => {
            let path = path(name)?;
            let why = |error| format!("the archive {} cannot be read: {error}", path.display());
            // First, since opening a pipe waits for its writer.
            if !path.metadata().map_err(why)?.is_file() {
                return Err(format!("{} is no file, and no archive", path.display()));
            }
            let mut file = File::open(&path).map_err(why)?;
            let mut source = Source::of(&mut file, given_up)?;
            if source.size == 0 {
                return Err(format!("the archive {} is empty", path.display()));
            }
            source.file = file;
            Ok(Kept::Source(source))
        }
        Local::Backup(name) => {
            let path = path(name)?;
            if path.is_dir() || name.ends_with('/') {
                return Err(format!(
                    "{} is a directory: name the file that the backup goes to",
                    path.display()
                ));
            }
            let folder = match path.parent() {
                Some(folder) if folder != Path::new("") => folder,
                _ => Path::new("."),
            };
            let name = path.file_name().unwrap_or_default();
            let prefix = format!(".{}.", name.to_string_lossy());
            remove_abandoned_downloads(folder, &prefix);
            // Its owner alone can read it.
            let file = tempfile::Builder::new()
                .prefix(&prefix)
                .suffix(PARTIAL_SUFFIX)
                .tempfile_in(folder)
                .map_err(|error| format!("no file can be made in {}: {error}", folder.display()))?;
            // Where locks are unsupported, no file counts as abandoned either.
            crate::platform::claim(file.as_file());
            let folder = folder
                .canonicalize()
                .map_err(|error| format!("{}: {error}", folder.display()))?;
            Ok(Kept::Target {
                file,
                path: folder.join(name),
            })
        }
    }
}

const PARTIAL_SUFFIX: &str = ".nervix-part";

/// Deletes the partial downloads that killed processes left for the same target, where possible.
fn remove_abandoned_downloads(folder: &Path, prefix: &str) {
    for entry in folder.read_dir().into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        if name.starts_with(prefix)
            && name.ends_with(PARTIAL_SUFFIX)
            && entry.file_type().is_ok_and(|kind| kind.is_file())
            && crate::platform::is_abandoned(&entry.path())
        {
            let _ = std::fs::remove_file(entry.path());
        }
    }
}

/// A path as a statement names it: `~/` begins with the home directory.
fn path(name: &str) -> Result<PathBuf, String> {
    match name.strip_prefix("~/") {
        Some(rest) => std::env::home_dir()
            .map(|home| home.join(rest))
            .ok_or_else(|| format!("{name}: this process has no home directory")),
        None => Ok(PathBuf::from(name)),
    }
}

impl Source {
    /// Reads an archive to its end for its size and digest (RP-2).
    fn of(file: &mut File, given_up: &GivenUp) -> Result<Self, String> {
        let why = |error: io::Error| format!("the archive cannot be read: {error}");
        file.rewind().map_err(why)?;
        let mut hasher = blake3::Hasher::new();
        let mut buffer = vec![0; 1 << 20];
        loop {
            given_up.check()?;
            let read = match file.read(&mut buffer) {
                Ok(0) => break,
                Ok(read) => read,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => return Err(why(error)),
            };
            hasher.update(buffer.get(..read).unwrap_or_default());
        }
        Ok(Self {
            file: file.try_clone().map_err(why)?,
            size: hasher.count(),
            digest: *hasher.finalize().as_bytes(),
        })
    }
}

impl Kept {
    /// Puts a whole archive into its place; an earlier file stays until then.
    fn place(&mut self) -> Result<(), String> {
        let Self::Target { file, path } = std::mem::take(self) else {
            return Ok(());
        };
        let synced = file.as_file().sync_all();
        let placed = match synced {
            Ok(()) => file
                .persist(&path)
                .map(|_| ())
                .map_err(|error| (error.error, error.file)),
            Err(error) => Err((error, file)),
        };
        match placed {
            Ok(()) => {
                *self = Self::Placed;
                Ok(())
            }
            Err((error, file)) => {
                let why = format!("{} cannot be written: {error}", path.display());
                *self = Self::Target { file, path };
                Err(why)
            }
        }
    }
}

/// Makes room for an archive, so that a full disk is found before the download.
fn reserve(file: &mut File, size: u64) -> io::Result<()> {
    file.rewind()?;
    file.set_len(0)?;
    crate::platform::preallocate(file, size)
}
