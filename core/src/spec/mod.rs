//! Command metadata: arguments, ACL categories and key access. Command handlers are in `commands`.

pub mod args;
pub mod categories;
pub mod key_access;
pub mod key_flags;
pub mod local_commands;
