//! In the container image, a node that starts as root continues as the user of the official Redis
//! image. The node does this itself, so that it also happens under `sh -c`.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;

use nix::unistd::{setgid, setuid};
use rustix::fs::{
    AtFlags, CWD, Dir, FileType, Gid, Mode, OFlags, Uid, chownat, fchown, fstat, openat, statat,
};
use rustix::process::umask;

use super::disk::create_dir_durably;
use super::error::DropRootError;
use super::tls::certificates::tls_files;
use crate::config::{Config, input_files};
use crate::private_files::{DIRECTORY_MODE, is_root_in_image};
use crate::redis_format::{REPLACED_SUFFIX, is_node_file};

const USER: u32 = 999;
const GROUP: u32 = 1000;
/// Root runs programs from these directories, or trusts their files. They and their parents keep their owner.
const SYSTEM_DIRECTORIES: [&str; 3] = ["/bin", "/etc/ssl/certs", "/usr/local/bin"];

/// Does what a node in the image needs root for: it reads the TLS files, and takes over the data
/// directory. Returns a warning if an owner could not be changed.
pub fn prepare_as_root(config: &Config) -> Option<String> {
    if !is_root_in_image() {
        return None;
    }
    // The contents are kept. An error is reported when the file is used.
    tls_files(&config.tls).for_each(|path| drop(input_files::read(&path)));
    let error = change_owners(config).err()?;
    Some(format!(
        "cannot make user {USER} the owner of {} and of the data files in it: {error}. If the node \
         cannot use them, change their owner, or set `user:` to it",
        config.dir
    ))
}

/// Makes this process run as user 999, if it runs as root in the container image.
///
/// # Errors
/// The container lacks the capability `SETUID` or `SETGID`, or has no such user.
pub fn drop_root() -> Result<(), DropRootError> {
    if is_root_in_image() {
        #[cfg(target_os = "linux")]
        nix::unistd::setgroups(&[GROUP.into()])?;
        setgid(GROUP.into())?;
        setuid(USER.into())?;
        // Otherwise the files in /proc/self still belong to root.
        #[cfg(target_os = "linux")]
        nix::sys::prctl::set_dumpable(true)?;
    }
    Ok(())
}

fn change_owners(config: &Config) -> io::Result<()> {
    let (path, names) = (Path::new(&config.dir), config.file_names());
    // After `..`, the rest of the path could lead through a link.
    let existing = path.ancestors().find(|it| it.ends_with("..") || it.symlink_metadata().is_ok());
    if !config.persistence.is_off() && existing.is_some_and(|it| open_path(it).is_ok()) {
        // The entry point's umask would keep the user out of the new parents.
        let private = umask(Mode::WGRP | Mode::WOTH);
        let created = create_dir_durably(path, DIRECTORY_MODE);
        umask(private);
        created?;
    }
    if !path.exists() {
        return Ok(());
    }
    let canonical = path.canonicalize()?;
    if SYSTEM_DIRECTORIES.iter().any(|it| Path::new(it).starts_with(&canonical)) {
        return Err(io::Error::other("it is a system directory"));
    }
    let dir = open_path(path)?;
    let outputs = [&config.logs.file, &config.pidfile, &config.unixsocket, &config.aclfile];
    let outputs: Vec<_> = outputs.into_iter().flat_map(std::path::absolute).collect();
    let is_inside = Path::new(&names.aof_dir).file_name().is_some_and(|it| *it == *names.aof_dir);
    let append_only = open_directory(&dir, names.aof_dir.as_ref())
        .ok()
        .filter(|_| is_inside)
        .map_or(Ok(()), |inner| change_owners_in(&inner, |name| name.starts_with(&names.aof)));
    let is_selected = |name: &str| {
        let original = name.trim_end_matches(REPLACED_SUFFIX);
        is_node_file(name)
            || [&*names.rdb, &*names.aof].contains(&original)
            || outputs.contains(&path.join(name))
    };
    change_owners_in(&dir, is_selected).and(append_only)
}

/// Opens the directory at an absolute path, unless any part of the path is a symbolic link.
fn open_path(path: &Path) -> io::Result<OwnedFd> {
    let root = open_directory(CWD, "/".as_ref())?;
    path.iter().try_fold(root, |parent, name| open_directory(parent, name.as_ref()))
}

fn open_directory(parent: impl AsFd, name: &Path) -> io::Result<OwnedFd> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    Ok(openat(parent, name, flags, Mode::empty())?)
}

/// Changes the owner of the selected files in `dir`, and then that of `dir`. Continues after a
/// failure, and returns the first one.
fn change_owners_in(dir: &OwnedFd, is_selected: impl Fn(&str) -> bool) -> io::Result<()> {
    let mut result = Ok(());
    for entry in Dir::read_from(dir)? {
        if let Some(name) = entry?.file_name().to_str().ok().filter(|name| is_selected(name)) {
            let changed = change_owner(dir, name);
            result = result.and(changed);
        }
    }
    // A directory such as /tmp belongs to all users.
    let status = fstat(dir)?;
    if status.st_uid != USER
        && !Mode::from_raw_mode(status.st_mode).contains(Mode::SVTX | Mode::WOTH)
    {
        fchown(dir, Some(Uid::from_raw(USER)), Some(Gid::from_raw(GROUP)))?;
    }
    result
}

fn change_owner(dir: &OwnedFd, name: &str) -> io::Result<()> {
    let status = statat(dir, name, AtFlags::SYMLINK_NOFOLLOW)?;
    let kind = FileType::from_raw_mode(status.st_mode);
    if status.st_uid == USER || !matches!(kind, FileType::RegularFile | FileType::Socket) {
        return Ok(());
    }
    if status.st_nlink > 1 {
        return Err(io::Error::other(format!("{name} is a hard link")));
    }
    Ok(chownat(
        dir,
        name,
        Some(Uid::from_raw(USER)),
        Some(Gid::from_raw(GROUP)),
        AtFlags::SYMLINK_NOFOLLOW,
    )?)
}
