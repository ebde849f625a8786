//! A Unix socket to listen at: the file has its permissions from its beginning, takes the place of a dead server's, and goes with the
//! listener.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, fchmod};
use tokio::net::{UnixListener, UnixSocket, UnixStream};

/// See the file's head.
pub struct SocketFile {
    pub(super) listener: UnixListener,
    path: PathBuf,
    /// Device and inode: another server may have put its own there meanwhile.
    file: (u64, u64),
}

impl SocketFile {
    /// `permissions` of 0 leave them to the umask. So many connections may wait to be accepted.
    pub(super) async fn bind(path: &str, permissions: u32, backlog: u32) -> io::Result<Self> {
        let path = PathBuf::from(path);
        make_room(&path).await?;
        let socket = UnixSocket::new_stream()?;
        if permissions > 0 {
            // The file gets those of the socket, but for what the umask takes, which is given back below.
            fchmod(&socket, Mode::from_raw_mode(permissions))?;
        }
        socket.bind(&path)?;
        if permissions > 0 {
            fs::set_permissions(&path, Permissions::from_mode(permissions))?;
        }
        let listener = socket.listen(backlog)?;
        let of = fs::symlink_metadata(&path)?;
        Ok(Self { listener, path, file: (of.dev(), of.ino()) })
    }
}

impl Drop for SocketFile {
    fn drop(&mut self) {
        let of = fs::symlink_metadata(&self.path);
        if of.is_ok_and(|of| (of.dev(), of.ino()) == self.file) {
            let _ = fs::remove_file(&self.path); // whoever starts next replaces it
        }
    }
}

/// Removes what a dead server has left.
async fn make_room(path: &Path) -> io::Result<()> {
    match fs::symlink_metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error),
        Ok(found) if !found.file_type().is_socket() => {
            let text = "there is a file that is no socket; it is left alone";
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, text));
        }
        Ok(_) => {}
    }
    match UnixStream::connect(path).await {
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => fs::remove_file(path),
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Err(error),
        // Also one that has no room for another connection is there.
        _ => Err(io::Error::new(io::ErrorKind::AddrInUse, "a server answers there")),
    }
}
