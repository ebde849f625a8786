//! Parsers for setting values: amounts of memory, durations, addresses and cluster members.

use std::fmt;
use std::time::Duration;

use steadfast_replication::membership::{HOST_BYTES_MAX, Member};

use super::error::ValueError;

/// Parses an amount of memory in Redis's syntax, such as `256mb`.
pub(crate) fn parse_memory(text: &str) -> Option<u64> {
    steadfast_core::base::number::parse_memory(text.as_bytes())
}

/// Parses a positive duration: `1500ms`, `10s`, `2m`, or a plain number of milliseconds.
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

/// Formats `host:port`, with brackets around an IPv6 address.
pub fn address(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// Replaces Redis's `*` and `::*` with the unspecified IPv4 and IPv6 address.
pub(super) fn expand_wildcard(host: &str) -> &str {
    match host {
        "*" => "0.0.0.0",
        "::*" => "::",
        named => named,
    }
}

/// Parses `host:port` or `[host]:port`. Returns `None` if the text is malformed.
pub fn parse_address(text: &str) -> Option<(String, u16)> {
    let (host, port) = text.rsplit_once(':')?;
    let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
    let port = port.parse().ok().filter(|port| *port > 0)?;
    let is_host = !host.is_empty() && !host.contains(|c: char| c.is_whitespace() || c.is_control());
    is_host.then_some((host, port))
}

/// A node's client address. Nodes exchange it as `host:port`, or as `host:port,tls_port` if there
/// is a TLS port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct AnnouncedAddress {
    /// The host name or IP address.
    pub host: String,
    /// The plain TCP port; 0 for none.
    pub port: u16,
    /// The TLS port; 0 for none.
    pub tls_port: u16,
    /// The port for the nodes of other shards; 0 for none.
    pub cluster_port: u16,
}

impl AnnouncedAddress {
    /// Parses an announced address. Returns `None` if the text is malformed.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let suffix =
            text.rsplit_once('@').and_then(|(rest, port)| Some((rest, port.parse().ok()?)));
        let (text, cluster_port) = suffix.unwrap_or((text, 0));
        let Some((plain, tls)) = text.rsplit_once(',') else {
            let (host, port) = parse_address(text)?;
            return Some(Self { host, port, tls_port: 0, cluster_port });
        };
        let tls_port = tls.parse().ok().filter(|port| *port > 0)?;
        let (host, port) = match plain.strip_suffix(":0") {
            Some(host) => (parse_address(&format!("{host}:1"))?.0, 0),
            None => parse_address(plain)?,
        };
        Some(Self { host, port, tls_port, cluster_port })
    }

    /// Returns the TLS port if `uses_tls` is set, and the plain port otherwise. If the chosen port
    /// is disabled, returns the other port.
    pub(crate) const fn port_for(&self, uses_tls: bool) -> u16 {
        if uses_tls && self.tls_port > 0 || self.port == 0 { self.tls_port } else { self.port }
    }
}

impl fmt::Display for AnnouncedAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&address(&self.host, self.port))?;
        if self.tls_port > 0 {
            write!(f, ",{}", self.tls_port)?;
        }
        if self.cluster_port > 0 { write!(f, "@{}", self.cluster_port) } else { Ok(()) }
    }
}

/// Returns whether `text` can be announced as a host. The empty string is accepted.
pub(super) fn is_valid_host(text: &str) -> bool {
    let is_bad = |c: char| c.is_whitespace() || c.is_control() || c == char::REPLACEMENT_CHARACTER;
    text.len() <= HOST_BYTES_MAX && !text.contains(is_bad)
}

/// Parses a member list: `1=host:port,2=host:port,3=host:port`.
///
/// # Errors
/// An entry is not of the form `id=host:port`.
pub fn parse_cluster(text: &str) -> Result<Vec<Member>, ValueError> {
    let member = |entry: &str| {
        let (id, address) = entry.split_once('=')?;
        let (host, port) = parse_address(address)?;
        // The node name that Cluster clients see holds only 32 bits of the id.
        let id = id.trim().parse().ok().filter(|id| (1..=u64::from(u32::MAX)).contains(id))?;
        Some(Member { id, host, port })
    };
    let entries = text.split(',').map(str::trim);
    entries.map(|entry| member(entry).ok_or_else(|| ValueError::Member(entry.to_owned()))).collect()
}
