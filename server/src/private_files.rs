//! Protects data and passwords on disk from other users of the machine.

use std::fs::{self, DirBuilder, File, OpenOptions, Permissions};
use std::io;
use std::os::unix::fs::{
    DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt, fchown, lchown,
};
use std::path::{Path, PathBuf};

use rustix::process::geteuid;

/// The permissions of a new data directory.
pub(crate) const DIRECTORY_MODE: u32 = 0o700;
const FILE_MODE: u32 = 0o600;
const PERMISSION_BITS: u32 = 0o7777;
const GROUP_AND_OTHERS: u32 = 0o077;
/// The search (execute) bits, which other users need to reach a Unix socket in the directory.
const SEARCH: u32 = 0o011;
/// The sticky bit, which marks a shared directory such as /tmp.
const STICKY: u32 = 0o1000;
/// The subdirectories expected in a data directory. Any other subdirectory suggests that the
/// directory has other uses, for example as a home directory.
const EXPECTED_SUBDIRECTORIES: [&str; 2] = ["appendonlydir", "lost+found"];

/// Returns whether this process runs as root in the container image, which sets `STEADFAST_DROP_ROOT`.
pub(crate) fn is_root_in_image() -> bool {
    geteuid().is_root() && std::env::var_os("STEADFAST_DROP_ROOT").is_some_and(|it| it == "yes")
}

/// Gives a new file or directory to the user of the node in its parent, or else to the parent's owner. Does
/// this only as root in the container image, so that a node can use what a tool creates under `docker exec`.
pub(crate) fn inherit_owner(path: &Path) {
    let dir = parent_of(path);
    if is_root_in_image()
        && let Ok(owner) = fs::symlink_metadata(dir.join("meta")).or_else(|_| fs::metadata(dir))
    {
        // Without the right to change owners, the file is still useful as a backup.
        let _ = lchown(path, Some(owner.uid()), Some(owner.gid()));
    }
}

/// Returns the directory that contains `path`.
pub fn parent_of(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or_else(|| Path::new("."))
}

/// Returns options that open a file for writing. A newly created file is readable only by its
/// owner.
pub fn private_file() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.write(true).mode(FILE_MODE);
    options
}

/// Creates an empty file that only its owner can read. An existing file is removed first, because
/// it would otherwise keep its old permissions.
///
/// # Errors
/// The directory is missing or cannot be written.
pub fn create_private_file(path: &Path) -> io::Result<File> {
    // usually the file does not exist; any other failure also makes `open` fail
    let _ = fs::remove_file(path);
    private_file().create_new(true).open(path).inspect(|_| inherit_owner(path))
}

/// Renames a file that is already synced, and syncs its directory so that the new name survives a
/// power failure.
///
/// # Errors
/// The rename or the sync fails. In the second case, a power failure may undo the rename.
pub fn rename_durably(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    File::open(parent_of(to))?.sync_all()
}

/// Returns `path` with `suffix` appended to the name of the file.
pub fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut longer = path.as_os_str().to_owned();
    longer.push(suffix);
    longer.into()
}

/// Gives a file a second name that ends with `suffix`, so that its contents survive when the file
/// is replaced. Returns the second name.
pub(crate) fn preserve_file(path: &Path, suffix: &str) -> io::Result<PathBuf> {
    let preserved = with_suffix(path, suffix);
    let _ = fs::remove_file(&preserved); // the file usually does not exist
    fs::hard_link(path, &preserved).or_else(|_| fs::rename(path, &preserved))?;
    Ok(preserved)
}

/// Creates a directory that only its owner can access. Does nothing if it already exists.
pub(crate) fn create_private_directory(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(DIRECTORY_MODE).create(path)
}

/// Creates the file `new` as a replacement for `original`, with the same group and permissions.
pub(crate) fn create_replacement(new: &Path, original: &Path) -> io::Result<File> {
    let file = private_file().create(true).truncate(true).open(new)?;
    // Copy the permissions only if the group could be set, because otherwise they would grant
    // access to different users.
    if let Ok(original) = fs::metadata(original)
        && fchown(&file, None, Some(original.gid())).is_ok()
    {
        file.set_permissions(original.permissions())?;
    }
    Ok(file)
}

/// Removes other users' permissions from an existing data directory. The directory is left
/// unchanged if it belongs to another user or has other uses. That is safe, because the node's own
/// files are private anyway. `unix_socket` is the path of the node's socket, or empty.
pub fn make_directory_private(directory: &Path, unix_socket: &Path) {
    let display_path = directory.display();
    match restrict(directory, unix_socket) {
        Ok(true) => {}
        Ok(false) => tracing::info!(
            "other users can list the data directory {display_path}, which is shared or belongs \
             to another user. This node's files in it are private"
        ),
        Err(error) => tracing::warn!(
            "cannot make the data directory {display_path} private: {error}. Check that other \
             users cannot read the files in it"
        ),
    }
}

/// Returns whether the directory is private now.
fn restrict(directory: &Path, unix_socket: &Path) -> io::Result<bool> {
    let (metadata, directory) = (fs::metadata(directory)?, directory.canonicalize()?);
    let socket_dir =
        unix_socket.parent().and_then(|it| Path::new(".").join(it).canonicalize().ok());
    let holds_socket = socket_dir.is_some_and(|dir| dir.starts_with(&directory));
    let removed = if holds_socket { GROUP_AND_OTHERS & !SEARCH } else { GROUP_AND_OTHERS };
    let mode = metadata.mode() & PERMISSION_BITS;
    if mode & removed == 0 {
        return Ok(true);
    }
    let has_other_uses = fs::read_dir(&directory)?.flatten().any(|entry| {
        let is_expected = EXPECTED_SUBDIRECTORIES.iter().any(|name| entry.file_name() == *name);
        !is_expected && entry.file_type().is_ok_and(|kind| kind.is_dir())
    });
    if metadata.uid() != geteuid().as_raw() || mode & STICKY != 0 || has_other_uses {
        return Ok(false);
    }
    fs::set_permissions(&directory, Permissions::from_mode(mode & !removed))?;
    tracing::info!("removed the permissions of other users from {}", directory.display());
    Ok(true)
}
