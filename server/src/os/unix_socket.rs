//! A listening Unix socket. Its file is created with the configured permissions, replaces a stale
//! socket, and is removed with the listener.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use tokio::net::{UnixListener, UnixSocket, UnixStream};

/// A Unix socket listener that removes its file when it is dropped.
pub struct SocketFile {
    pub(super) listener: UnixListener,
    path: PathBuf,
    /// Device and inode, to detect that another server has replaced the file.
    file_id: (u64, u64),
}

impl SocketFile {
    /// Listens at `path`. If `permissions` is 0, the umask applies.
    pub(super) async fn bind(path: &str, permissions: u32, backlog: u32) -> io::Result<Self> {
        let path = PathBuf::from(path);
        remove_stale_socket(&path).await?;
        let socket = UnixSocket::new_stream()?;
        socket.bind(&path)?;
        // No client can connect before `listen`.
        if permissions > 0 {
            fs::set_permissions(&path, Permissions::from_mode(permissions))?;
        }
        let listener = socket.listen(backlog)?;
        let metadata = fs::symlink_metadata(&path)?;
        Ok(Self { listener, path, file_id: (metadata.dev(), metadata.ino()) })
    }
}

impl Drop for SocketFile {
    fn drop(&mut self) {
        let metadata = fs::symlink_metadata(&self.path);
        if metadata.is_ok_and(|metadata| (metadata.dev(), metadata.ino()) == self.file_id) {
            let _ = fs::remove_file(&self.path); // the next server replaces a leftover file
        }
    }
}

/// Removes a socket file left by a dead server.
async fn remove_stale_socket(path: &Path) -> io::Result<()> {
    match fs::symlink_metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error),
        Ok(metadata) if !metadata.file_type().is_socket() => {
            let text = "the file exists and is not a socket; it was not changed";
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, text));
        }
        Ok(_) => {}
    }
    match UnixStream::connect(path).await {
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => fs::remove_file(path),
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Err(error),
        // A server with a full accept queue is alive too.
        _ => Err(io::Error::new(io::ErrorKind::AddrInUse, "another server is listening there")),
    }
}
