//! Operating system differences.

pub(crate) use imp::{parent_exit, read_at, signal_waiter};

#[cfg(unix)]
mod imp {
    use std::fs::File;
    use std::io;
    use std::os::unix::fs::FileExt;
    use std::os::unix::process::parent_id;
    use std::time::Duration;

    use signal_hook::consts::{SIGINT, SIGTERM};
    use signal_hook::iterator::Signals;

    const PARENT_POLL_INTERVAL: Duration = Duration::from_millis(500);

    /// Installs the shutdown signal handlers, and returns a function that blocks until one fires.
    pub(crate) fn signal_waiter() -> io::Result<impl FnOnce() + Send> {
        let mut signals = Signals::new([SIGTERM, SIGINT])?;
        Ok(move || {
            signals.forever().next();
        })
    }

    /// Waits for the parent to exit. A process that it forked may keep our standard input open.
    pub(crate) async fn parent_exit() {
        let parent = parent_id();
        while parent_id() == parent {
            tokio::time::sleep(PARENT_POLL_INTERVAL).await;
        }
    }

    pub(crate) fn read_at(file: &File, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        file.read_at(buffer, offset)
    }
}

#[cfg(windows)]
mod imp {
    use std::fs::File;
    use std::io;
    use std::os::windows::fs::FileExt;

    /// The default console handler ends the process on Ctrl-C.
    pub(crate) fn signal_waiter() -> io::Result<impl FnOnce() + Send> {
        Ok(|| loop {
            std::thread::park();
        })
    }

    /// Without `fork`, standard input always closes when the parent exits.
    pub(crate) async fn parent_exit() {
        std::future::pending().await
    }

    pub(crate) fn read_at(file: &File, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        file.seek_read(buffer, offset)
    }
}
