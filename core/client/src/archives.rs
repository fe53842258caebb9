//! Local files for uploads, backups and restores (U-1, A-3, A-4, W-2).
//!
//! The engine schedules the steps. Each runs on its own thread, because file I/O blocks.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Read, Seek};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::thread;
use std::time::Duration;

use nervix_engine::{ArchiveEnd, ArchiveStep, ConnId, ExecutionId, Local};
use nervix_wire::Dialect;
use tempfile::NamedTempFile;
use tokio::runtime::Handle;
use tokio::sync::Notify;

use crate::stream::ConnectConfig;

mod call;
mod connect;
mod pack;

/// The archive transfers of one session.
#[derive(Default)]
pub(crate) struct Archives {
    transfers: HashMap<ExecutionId, Arc<Transfer>>,
    /// The final progress of finished transfers, kept until the host releases the execution.
    finished: HashMap<ExecutionId, (u64, u64)>,
    steps: HashMap<ConnId, Arc<AbortSignal>>,
}

/// One step of a transfer, and the settings to run it with.
pub(crate) struct Job {
    pub(crate) step: ArchiveStep,
    /// The address to try first.
    pub(crate) address: Option<SocketAddr>,
    pub(crate) dialect: Dialect,
    pub(crate) config: ConnectConfig,
    /// For sending or receiving one frame.
    pub(crate) frame_timeout: Duration,
    /// For the reply, once the archive has been sent.
    pub(crate) reply_timeout: Duration,
}

/// The local file and the progress of one command's transfer.
#[derive(Default)]
pub(crate) struct Transfer {
    done: AtomicU64,
    total: AtomicU64,
    on_progress: OnceLock<Box<dyn Fn() + Send + Sync>>,
    local_file: Mutex<LocalFile>,
}

#[derive(Debug, Default)]
enum LocalFile {
    #[default]
    Unprepared,
    /// The input of an upload or a restore.
    Source(Source),
    /// A partial download, renamed to `path` on completion.
    Target { file: NamedTempFile, path: PathBuf },
    /// The backup has been saved, although the engine may not know yet.
    Persisted,
}

/// An archive to send. It must not change between attempts.
#[derive(Debug)]
struct Source {
    file: File,
    size: u64,
    digest: [u8; 32],
}

/// Aborts a running step.
#[derive(Default)]
struct AbortSignal {
    flag: AtomicBool,
    notify: Notify,
}

impl AbortSignal {
    fn check(&self) -> Result<(), String> {
        match self.flag.load(Ordering::Relaxed) {
            true => Err("the transfer was aborted".to_owned()),
            false => Ok(()),
        }
    }
}

impl Archives {
    /// Starts a step. `on_end` receives its result unless it is aborted.
    pub(crate) fn begin(
        &mut self,
        conn: ConnId,
        execution: ExecutionId,
        job: Job,
        runtime: &'static Handle,
        on_end: impl Fn(ArchiveEnd) + Clone + Send + 'static,
    ) {
        // An upload that runs again reports its progress from the start.
        self.finished.remove(&execution);
        let transfer = Arc::clone(self.transfers.entry(execution).or_default());
        let abort = Arc::new(AbortSignal::default());
        self.steps.insert(conn, Arc::clone(&abort));
        let thread_on_end = on_end.clone();
        let started = thread::Builder::new()
            .name("nervix-archive".to_owned())
            .spawn(move || {
                let end = transfer.run(&job, runtime, &abort);
                drop(transfer);
                if abort.check().is_ok() {
                    thread_on_end(end);
                }
            });
        if let Err(error) = started {
            // Deferred, because the caller holds the engine lock.
            let end = ArchiveEnd::Failed(format!("cannot start a thread: {error}"));
            runtime.spawn(async move { on_end(end) });
        }
    }

    /// Calls `on_progress` whenever a command has transferred another thousandth of its archive.
    pub(crate) fn observe(
        &mut self,
        execution: ExecutionId,
        on_progress: impl Fn() + Send + Sync + 'static,
    ) {
        let transfer = self.transfers.entry(execution).or_default();
        transfer.on_progress.get_or_init(|| Box::new(on_progress));
    }

    pub(crate) fn finish(&mut self, conn: ConnId) {
        self.steps.remove(&conn);
    }

    pub(crate) fn abort(&mut self, conn: ConnId) {
        if let Some(abort) = self.steps.remove(&conn) {
            abort.flag.store(true, Ordering::Relaxed);
            abort.notify.notify_one();
        }
    }

    pub(crate) fn forget(&mut self, execution: ExecutionId) {
        let transfer = self.transfers.remove(&execution);
        if let Some(progress) = transfer.and_then(|transfer| transfer.progress()) {
            self.finished.insert(execution, progress);
        }
    }

    /// Discards the progress of an execution that the host has released.
    pub(crate) fn release_progress(&mut self, execution: ExecutionId) {
        self.finished.remove(&execution);
    }

    /// Returns the transferred and total bytes, once the total is known.
    pub(crate) fn progress(&self, execution: ExecutionId) -> Option<(u64, u64)> {
        let finished = self.finished.get(&execution).copied();
        finished.or_else(|| self.transfers.get(&execution)?.progress())
    }
}

impl Transfer {
    fn progress(&self) -> Option<(u64, u64)> {
        let total = self.total.load(Ordering::Relaxed);
        (total > 0).then(|| (self.done.load(Ordering::Relaxed).min(total), total))
    }

    fn reset_progress(&self, total: u64) {
        self.done.store(0, Ordering::Relaxed);
        self.total.store(total, Ordering::Relaxed);
        self.report_progress();
    }

    fn add_progress(&self, bytes: usize) {
        let step = self.total.load(Ordering::Relaxed) / 1000;
        let before = self.done.fetch_add(bytes as u64, Ordering::Relaxed);
        if step == 0
            || before.checked_div(step) != self.done.load(Ordering::Relaxed).checked_div(step)
        {
            self.report_progress();
        }
    }

    fn report_progress(&self) {
        if let Some(on_progress) = self.on_progress.get() {
            on_progress();
        }
    }

    fn run(&self, job: &Job, runtime: &Handle, abort: &AbortSignal) -> ArchiveEnd {
        // An aborted step releases this lock within one chunk.
        let mut local_file = self
            .local_file
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        if let ArchiveStep::Prepare(local) = &job.step {
            return match prepare(local, abort) {
                Ok(ready) => {
                    *local_file = ready;
                    ArchiveEnd::Done
                }
                Err(reason) => ArchiveEnd::Failed(reason),
            };
        }
        let local_file = &mut *local_file;
        runtime.block_on(async {
            tokio::select! {
                end = call::run(self, local_file, job) => end,
                () = abort.notify.notified() => ArchiveEnd::Done,
            }
        })
    }
}

fn prepare(local: &Local, abort: &AbortSignal) -> Result<LocalFile, String> {
    match local {
        Local::Directory(directory) => {
            let directory = expand_home(directory)?;
            pack::pack(&directory, abort).map(LocalFile::Source)
        }
        Local::Archive(name) => {
            let path = expand_home(name)?;
            let read_error =
                |error| format!("the archive {} cannot be read: {error}", path.display());
            // Check before opening, which would block on a FIFO.
            if !path.metadata().map_err(read_error)?.is_file() {
                return Err(format!("{} is not a regular file", path.display()));
            }
            let mut file = File::open(&path).map_err(read_error)?;
            let mut source = Source::from_file(&mut file, abort)?;
            if source.size == 0 {
                return Err(format!("the archive {} is empty", path.display()));
            }
            source.file = file;
            Ok(LocalFile::Source(source))
        }
        Local::Backup(name) => {
            let path = expand_home(name)?;
            if path.is_dir() || name.ends_with('/') {
                return Err(format!(
                    "{} is a directory: specify a file name for the backup",
                    path.display()
                ));
            }
            check_replaceable(&path)?;
            let folder = match path.parent() {
                Some(folder) if folder != Path::new("") => folder,
                _ => Path::new("."),
            };
            let name = path.file_name().unwrap_or_default();
            let prefix = format!(".{}.", name.to_string_lossy());
            remove_abandoned_downloads(folder, &prefix);
            // `tempfile` makes it readable by the owner only.
            let file = tempfile::Builder::new()
                .prefix(&prefix)
                .suffix(PARTIAL_SUFFIX)
                .tempfile_in(folder)
                .map_err(|error| {
                    format!("cannot create a file in {}: {error}", folder.display())
                })?;
            // Where locks are unsupported, no file counts as abandoned either.
            crate::platform::claim(file.as_file());
            let folder = folder
                .canonicalize()
                .map_err(|error| format!("{}: {error}", folder.display()))?;
            Ok(LocalFile::Target {
                file,
                path: folder.join(name),
            })
        }
    }
}

/// Refuses a target that the final rename would destroy instead of writing to it. That includes a
/// symbolic link, such as /dev/stdout, whatever it points to.
fn check_replaceable(path: &Path) -> Result<(), String> {
    match path.symlink_metadata() {
        Ok(metadata) if !metadata.is_file() => Err(format!(
            "{} is a link, a pipe or a device, not a regular file: back up to a file, or to \
             standard output with `nervix backup -`",
            path.display()
        )),
        _ => Ok(()),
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

/// Expands a leading `~/`.
fn expand_home(name: &str) -> Result<PathBuf, String> {
    match name.strip_prefix("~/") {
        Some(rest) => std::env::home_dir()
            .map(|home| home.join(rest))
            .ok_or_else(|| format!("{name}: this process has no home directory")),
        None => Ok(PathBuf::from(name)),
    }
}

impl Source {
    /// Reads the whole file to compute its size and digest (W-2).
    fn from_file(file: &mut File, abort: &AbortSignal) -> Result<Self, String> {
        let read_error = |error: io::Error| format!("the archive cannot be read: {error}");
        file.rewind().map_err(read_error)?;
        let mut hasher = blake3::Hasher::new();
        let mut buffer = vec![0; 1 << 20];
        loop {
            abort.check()?;
            let read = match file.read(&mut buffer) {
                Ok(0) => break,
                Ok(read) => read,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => return Err(read_error(error)),
            };
            hasher.update(buffer.get(..read).unwrap_or_default());
        }
        Ok(Self {
            file: file.try_clone().map_err(read_error)?,
            size: hasher.count(),
            digest: *hasher.finalize().as_bytes(),
        })
    }
}

impl LocalFile {
    /// Atomically replaces the target file with the completed download.
    fn persist(&mut self) -> Result<(), String> {
        if let Self::Target { path, .. } = self {
            check_replaceable(path)?;
        }
        let Self::Target { file, path } = std::mem::take(self) else {
            return Ok(());
        };
        let synced = file.as_file().sync_all();
        let persisted = match synced {
            Ok(()) => file
                .persist(&path)
                .map(|_| ())
                .map_err(|error| (error.error, error.file)),
            Err(error) => Err((error, file)),
        };
        match persisted {
            Ok(()) => {
                *self = Self::Persisted;
                Ok(())
            }
            Err((error, file)) => {
                let reason = format!("{} cannot be written: {error}", path.display());
                *self = Self::Target { file, path };
                Err(reason)
            }
        }
    }
}

/// Preallocates the file, to detect a full disk before the download starts.
fn reserve(file: &mut File, size: u64) -> io::Result<()> {
    file.rewind()?;
    file.set_len(0)?;
    crate::platform::preallocate(file, size)
}
