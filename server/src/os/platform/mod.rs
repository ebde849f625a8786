//! The functions that need one implementation for Linux and another for macOS.

#[cfg(target_os = "linux")]
mod linux;
#[cfg(target_os = "macos")]
mod macos;

#[cfg(target_os = "linux")]
pub(super) use linux::{
    PEER_CLOSED, UsageReader, boot_id, creation_id, disable_copy_on_write, mount_id,
    time_since_boot,
};
#[cfg(target_os = "macos")]
pub(super) use macos::{
    PEER_CLOSED, UsageReader, boot_id, creation_id, disable_copy_on_write, mount_id,
    time_since_boot,
};
