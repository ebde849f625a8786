//! TLS for clients and peers: certificates, their verification, and handshakes.

pub(super) mod acceptor;
pub(super) mod certificates;
pub(super) mod key_type;
pub(super) mod peer;
pub(super) mod pem;
pub(super) mod provider;
mod renewal;
pub(super) mod socket;
mod trust;
pub(super) mod verifier;
