//! Values as people write them: amounts of memory, durations, addresses, members of a cluster.

use std::fmt;
use std::time::Duration;

use steadfast_replication::membership::{HOST_BYTES_MAX, Member};

use super::error::ValueError;

/// An amount of memory as Redis writes it: `256mb`.
pub(crate) fn parse_memory(text: &str) -> Option<u64> {
    steadfast_core::base::number::parse_memory(text.as_bytes())
}

/// `1500ms`, `10s`, `2m`, or a plain number of milliseconds.
pub(super) fn parse_duration(text: &str) -> Option<Duration> {
    let split = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    let (number, unit) = text.split_at(split);
    let number: u64 = number.parse().ok()?;
    let millis = match unit {
        "" | "ms" => number,
        "s" => number.checked_mul(1000)?,
        "m" => number.checked_mul(60_000)?,
        _ => return None,
    };
    (millis > 0).then(|| Duration::from_millis(millis))
}

/// `host:port` for people and clients; an IPv6 address stands in brackets.
pub fn address(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// The host and the port of `host:port` or `[host]:port`; none if it is neither.
pub fn parse_address(text: &str) -> Option<(String, u16)> {
    let (host, port) = text.rsplit_once(':')?;
    let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
    let port = port.parse().ok().filter(|port| *port > 0)?;
    let is_host = !host.is_empty() && !host.contains(|c: char| c.is_whitespace() || c.is_control());
    is_host.then_some((host, port))
}

/// Where clients find a node, as nodes tell each other: `host:port`, or `host:port,port` if there is one for TLS, too. A port is 0 if there
/// is none.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Announced {
    /// Its host.
    pub host: String,
    /// Its port.
    pub port: u16,
    /// That for TLS.
    pub tls_port: u16,
}

impl Announced {
    /// What was told; none if that is of another form.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let Some((plain, secure)) = text.rsplit_once(',') else {
            let (host, port) = parse_address(text)?;
            return Some(Self { host, port, tls_port: 0 });
        };
        let tls_port = secure.parse().ok().filter(|port| *port > 0)?;
        let (host, port) = match plain.strip_suffix(":0") {
            Some(host) => (parse_address(&format!("{host}:1"))?.0, 0),
            None => parse_address(plain)?,
        };
        Some(Self { host, port, tls_port })
    }

    /// The port for clients that speak TLS, or for those that do not, if it has one; else the other.
    pub(crate) const fn port_for(&self, speaks_tls: bool) -> u16 {
        if speaks_tls && self.tls_port > 0 || self.port == 0 { self.tls_port } else { self.port }
    }
}

impl fmt::Display for Announced {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&address(&self.host, self.port))?;
        if self.tls_port > 0 { write!(f, ",{}", self.tls_port) } else { Ok(()) }
    }
}

/// Whether a host can be told as a part of an address; no host can.
pub(super) fn may_be_host(text: &str) -> bool {
    let is_bad = |c: char| c.is_whitespace() || c.is_control() || c == char::REPLACEMENT_CHARACTER;
    text.len() <= HOST_BYTES_MAX && !text.contains(is_bad)
}

/// `1=host:port,2=host:port,3=host:port`.
///
/// # Errors
/// An entry is not of the form `id=host:port`.
pub fn parse_cluster(text: &str) -> Result<Vec<Member>, ValueError> {
    let member = |entry: &str| {
        let (id, address) = entry.split_once('=')?;
        let (host, port) = parse_address(address)?;
        // Cluster clients get 32 bits of it in a node's name.
        let id = id.trim().parse().ok().filter(|id| (1..=u64::from(u32::MAX)).contains(id))?;
        Some(Member { id, host, port })
    };
    let entries = text.split(',').map(str::trim);
    entries.map(|entry| member(entry).ok_or_else(|| ValueError::Member(entry.to_owned()))).collect()
}
