//! Operating system differences.

use std::fs::File;
use std::io;
use std::path::Path;

pub(crate) use sockets::{descriptor, socket_pair, Socket};

#[cfg(unix)]
mod sockets {
    use std::io;
    use std::os::fd::AsRawFd;
    pub(crate) use std::os::unix::net::UnixStream as Socket;

    pub(crate) fn socket_pair() -> io::Result<(Socket, Socket)> {
        Socket::pair()
    }

    pub(crate) fn descriptor(socket: &Socket) -> i32 {
        socket.as_raw_fd()
    }
}

#[cfg(windows)]
mod sockets {
    use std::io;
    pub(crate) use std::net::TcpStream as Socket;
    use std::net::{Ipv4Addr, TcpListener};
    use std::os::windows::io::AsRawSocket;

    /// Windows has no `socketpair`, so this connects over the loopback interface.
    pub(crate) fn socket_pair() -> io::Result<(Socket, Socket)> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let writer = Socket::connect(listener.local_addr()?)?;
        writer.set_nodelay(true)?;
        loop {
            // Another process may have connected first.
            let (reader, peer) = listener.accept()?;
            if peer == writer.local_addr()? {
                return Ok((reader, writer));
            }
        }
    }

    /// Windows handles have 32 significant bits, even in 64-bit processes.
    pub(crate) fn descriptor(socket: &Socket) -> i32 {
        i32::try_from(socket.as_raw_socket()).unwrap_or(-1)
    }
}

/// Reserves disk space where the system can. Elsewhere, a full disk fails a later write.
#[cfg(target_os = "linux")]
pub(crate) fn preallocate(file: &File, size: u64) -> io::Result<()> {
    use rustix::fs::{fallocate, FallocateFlags};
    use rustix::io::Errno;
    match fallocate(file, FallocateFlags::empty(), 0, size) {
        Ok(()) | Err(Errno::OPNOTSUPP | Errno::NOSYS) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn preallocate(_: &File, _: u64) -> io::Result<()> {
    Ok(())
}

/// Marks an open file as in use until it is closed, however the process exits.
#[cfg(unix)]
pub(crate) fn claim(file: &File) -> bool {
    rustix::fs::flock(file, rustix::fs::FlockOperation::NonBlockingLockExclusive).is_ok()
}

/// Returns whether no process has claimed the file.
#[cfg(unix)]
pub(crate) fn is_abandoned(path: &Path) -> bool {
    File::open(path).is_ok_and(|file| claim(&file))
}

/// On Windows, having the file open is enough.
#[cfg(windows)]
pub(crate) fn claim(_: &File) -> bool {
    true
}

#[cfg(windows)]
pub(crate) fn is_abandoned(path: &Path) -> bool {
    use std::os::windows::fs::OpenOptionsExt;
    File::options().read(true).share_mode(0).open(path).is_ok()
}
