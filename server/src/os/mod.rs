//! Operating system integration: the real implementations of the disk, network and clock ports,
//! plus process management. The simulator uses none of this.
//!
//! `runtime` runs the main thread. `disk` implements the data directory, and `null_disk` replaces it on a node without persistence.
//! `clients` and `net` implement the sockets, `direct` serves them during a long script, and `tls`
//! manages the certificates. `apply_record` stores which request is being applied. `watchdog`
//! logs slow entries and lets SIGTERM terminate a stuck process.
//!
//! Code that depends on the operating system belongs in this module. docs/installation.md lists the
//! features that exist only on Linux.

mod allocator;
mod apply_record;
mod archive_time;
mod cgroups;
mod clients;
mod clock;
mod cpu_quota;
#[cfg(target_os = "linux")]
mod dir_watch;
mod direct;
mod disk;
mod entropy;
mod error;
mod http_server;
mod image_user;
mod limits;
pub mod logging;
mod net;
mod null_disk;
mod output_queue;
mod peer_closed;
mod pid_file;
mod platform;
mod process;
mod request_marks;
#[cfg(target_os = "linux")]
mod running_redis;
mod runtime;
mod service;
mod shared_limit;
mod spill;
mod sync_thread;
mod temp_file;
mod thread;
mod title;
mod tls;
mod unix_socket;
mod watchdog;

pub use allocator::set_up_allocator;
pub use apply_record::{MappedRecord, open_apply_record};
pub use clients::ClientNet;
pub use clock::SystemClock;
pub use disk::{FileDisk, LOCK_FILE};
pub use entropy::{fill_entropy, random_seed};
pub use error::{DaemonError, DirectoryError, DropRootError, LoggingError};
pub use http_server::spawn_http_server;
pub use image_user::drop_root;
pub use image_user::prepare_as_root;
pub use limits::{
    adjust_open_files_limit, cgroup_memory_limit, detect_memory_limit, raise_open_files_limit,
};
pub use net::check_no_listener;
pub use net::listen_tcp;
pub use null_disk::NullDisk;
pub use pid_file::PidFile;
pub use process::SystemProcess;
pub use request_marks::mark_unusual_requests;
#[cfg(target_os = "linux")]
pub use running_redis::is_used_by_redis;
pub use runtime::NodeRuntime;
pub use service::reap_orphans;
pub use service::restart_process;
pub use service::{daemonize, notify_parent};
pub use shared_limit::{limit_tool_memory, temporary_dir_on_disk};
pub use spill::SpillingAllocator;
pub(crate) use sync_thread::offload_syncs;
pub use temp_file::{TempFile, temporary_dir};
pub(crate) use thread::spawn_thread;
pub use title::set_process_title;
pub use tls::certificates::{Credentials, load_identity};
pub use tls::key_type::SUPPORTED_KEY_TYPES;
pub use tls::peer::PeerNet;
pub use tls::pem::read_certificates;
pub use tls::provider::crypto_provider;
pub use tls::verifier::ServerVerifier;
pub use watchdog::stop_signal;
