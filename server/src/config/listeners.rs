//! Settings for TLS, the Unix socket, the listen backlog and the local addresses of peer
//! connections.

use std::net::ToSocketAddrs;
use std::time::Duration;

use super::Config;
use super::accessors::Accessors::{Custom, Parsed, Seconds, YesNo};
use super::accessors::{name_of, set_named};
use super::directive::{Directive, Effect};
use super::error::{ValidationError, ValueError};
use super::server::{PORT, SECONDS, directive};
use super::syntax::ValueSyntax;
use super::value::expand_wildcard;

pub(super) const FILE: ValueSyntax = ValueSyntax::Text("file");
const AUTH_CLIENTS: &[(&str, AuthClients)] =
    &[("no", AuthClients::No), ("yes", AuthClients::Yes), ("optional", AuthClients::Optional)];
/// Redis's names for the TLS versions, and whether Steadfast supports each one.
const PROTOCOLS: [(&str, bool); 4] =
    [("TLSv1", false), ("TLSv1.1", false), ("TLSv1.2", true), ("TLSv1.3", true)];

/// TLS settings for client and peer connections.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TlsSettings {
    /// The port for TLS clients; 0 for none.
    pub port: u16,
    /// Whether peer connections use TLS.
    pub cluster: bool,
    /// The file with this node's certificate chain.
    pub certificate: String,
    /// The file with the private key of `certificate`.
    pub key: String,
    /// The file with the certificate for outgoing peer connections; empty to use `certificate`.
    pub client_certificate: String,
    /// The file with the private key of `client_certificate`.
    pub client_key: String,
    /// The file with the trusted CA certificate.
    pub ca_file: String,
    /// A directory of additional trusted CA certificates.
    pub ca_dir: String,
    /// Whether clients must present a certificate.
    pub auth_clients: AuthClients,
    /// The allowed TLS versions, by their Redis names; empty for all supported versions.
    pub protocols: String,
    /// Whether the server's cipher order takes precedence over the client's.
    pub prefer_server_ciphers: bool,
    /// Whether clients may resume sessions.
    pub session_caching: bool,
    /// How long a session can be resumed.
    pub session_timeout: Duration,
}

/// Whether clients must present a certificate (`tls-auth-clients`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AuthClients {
    /// No certificate is requested.
    No,
    /// A valid certificate is required.
    Yes,
    /// A certificate is optional, but must be valid if presented.
    Optional,
}

impl Default for TlsSettings {
    fn default() -> Self {
        Self {
            port: 0,
            cluster: false,
            certificate: String::new(),
            key: String::new(),
            client_certificate: String::new(),
            client_key: String::new(),
            ca_file: String::new(),
            ca_dir: String::new(),
            auth_clients: AuthClients::Yes,
            protocols: String::new(),
            prefer_server_ciphers: false,
            session_caching: true,
            session_timeout: Duration::from_secs(300),
        }
    }
}

impl TlsSettings {
    /// Returns whether TLS is enabled for clients or peers.
    pub(crate) const fn is_enabled(&self) -> bool {
        self.port > 0 || self.cluster
    }

    /// Returns whether a TLS version, given by its Redis name, is allowed.
    pub(crate) fn allows(&self, protocol: &str) -> bool {
        self.protocols.is_empty()
            || self.protocols.split(' ').any(|allowed| allowed.eq_ignore_ascii_case(protocol))
    }

    /// Checks that all required files are configured.
    ///
    /// # Errors
    /// A certificate, key or CA setting is missing.
    pub(crate) fn validate(&self) -> Result<(), ValidationError> {
        if !self.is_enabled() {
            return Ok(());
        }
        let verifies_peers = self.cluster || self.auth_clients != AuthClients::No;
        let has_ca = !(self.ca_file.is_empty() && self.ca_dir.is_empty());
        if self.certificate.is_empty() || self.key.is_empty() || verifies_peers && !has_ca {
            return Err(match (self.cluster, verifies_peers) {
                (true, _) => ValidationError::ClusterTlsFiles,
                (false, true) => ValidationError::MutualTlsFiles,
                (false, false) => ValidationError::TlsFiles,
            });
        }
        if self.client_certificate.is_empty() != self.client_key.is_empty() {
            return Err(ValidationError::TlsClientFiles);
        }
        Ok(())
    }
}

impl Config {
    /// Describes the client addresses and ports for the log.
    pub(crate) fn describe_listeners(&self) -> String {
        let listeners = [
            (self.port > 0).then(|| format!("port {}", self.port)),
            (self.tls.port > 0).then(|| format!("port {} for TLS", self.tls.port)),
            (!self.unixsocket.is_empty()).then(|| format!("the Unix socket {}", self.unixsocket)),
        ];
        let listeners: Vec<String> = listeners.into_iter().flatten().collect();
        format!("{}, {}", self.bind, listeners.join(", "))
    }

    /// Returns the `listenerN` fields of INFO. As in Redis, N identifies the kind of listener.
    pub(crate) fn listener_fields(&self) -> impl Iterator<Item = (String, String)> + use<> {
        let hosts = self.bind.split_ascii_whitespace().map(|host| format!(",bind={host}"));
        let hosts: String = hosts.collect();
        let kinds = [
            (self.port > 0).then(|| format!("name=tcp{hosts},port={}", self.port)),
            (!self.unixsocket.is_empty()).then(|| format!("name=unix,bind={}", self.unixsocket)),
            (self.tls.port > 0).then(|| format!("name=tls{hosts},port={}", self.tls.port)),
        ];
        (0..).zip(kinds).filter_map(|(number, kind)| Some((format!("listener{number}"), kind?)))
    }
}

pub(super) const SOCKETS: &[Directive] = &[
    directive(
        "unixsocket",
        ValueSyntax::Text("path"),
        "path of a Unix socket for local clients. A stale socket file is replaced. Protected mode \
         does not block these clients",
        Effect::Startup(Parsed(|c| &c.unixsocket, |c| &mut c.unixsocket)),
    ),
    directive(
        "unixsocketperm",
        ValueSyntax::Octal(0o777),
        "permissions of the Unix socket in octal, for example 770. If 0, the umask applies",
        Effect::Startup(Custom(
            |c| format!("{:o}", c.unixsocketperm),
            |c, text| {
                c.unixsocketperm =
                    u32::from_str_radix(text, 8).expect("the digits were already validated");
                Ok(())
            },
        )),
    ),
    directive(
        "tcp-backlog",
        ValueSyntax::Number(0, i32::MAX as i64),
        "maximum number of connections waiting to be accepted. The kernel caps it at \
         net.core.somaxconn",
        Effect::Startup(Parsed(|c| &c.tcp_backlog, |c| &mut c.tcp_backlog)),
    ),
    directive(
        "peer-bind",
        ValueSyntax::Text("address"),
        "IP address to listen on for other nodes. `*` means all IPv4 addresses and `::*` all IPv6 \
         addresses. The default is this node's host in `cluster`, which must then resolve to a \
         local address at startup",
        Effect::Startup(Custom(
            |c| c.peer_bind.map_or_default(|address| address.to_string()),
            |c, text| {
                let invalid = |_| ValueError::Invalid("argument must be one IP address, * or ::*");
                let address = Some(expand_wildcard(text)).filter(|text| !text.is_empty());
                c.peer_bind = address.map(str::parse).transpose().map_err(invalid)?;
                Ok(())
            },
        )),
    ),
    directive(
        "peer-port",
        ValueSyntax::Number(0, u16::MAX as i64),
        "port to listen on for other nodes, if a proxy or a port mapping forwards this node's port in \
         `cluster` to another one. 0 means the port in `cluster`",
        Effect::Startup(Parsed(|c| &c.peer_port, |c| &mut c.peer_port)),
    ),
    directive(
        "bind-source-addr",
        ValueSyntax::Text("address"),
        "source IP address or host name for connections to other nodes",
        Effect::Startup(Custom(
            |c| c.bind_source_addr.map_or_default(|address| address.to_string()),
            |c, text| {
                let resolve = |host: &str| Some((host, 0).to_socket_addrs().ok()?.next()?.ip());
                let invalid =
                    ValueError::Invalid("argument must be an IP address or a resolvable host name");
                c.bind_source_addr =
                    if text.is_empty() { None } else { Some(resolve(text).ok_or(invalid)?) };
                Ok(())
            },
        )),
    ),
];

pub(super) const TLS: &[Directive] = &[
    directive(
        "tls-port",
        PORT,
        "port for TLS clients. With `port 0`, the node accepts only TLS, including on \
         `sentinel-port`",
        Effect::Runtime(Parsed(|c| &c.tls.port, |c| &mut c.tls.port)),
    ),
    directive(
        "tls-cluster",
        ValueSyntax::YesNo,
        "use TLS between nodes. Set it on all nodes or on none. Each node must present a \
         certificate that is signed by the CA and names the node's host in `cluster`",
        Effect::Startup(YesNo(|c| &c.tls.cluster, |c| &mut c.tls.cluster)),
    ),
    directive(
        "tls-cert-file",
        FILE,
        "this node's TLS certificate, in PEM format. It is presented to clients and other nodes. \
         Changed files are reloaded automatically for new connections. If they are invalid, the \
         node keeps the old ones and logs the error",
        Effect::Runtime(Parsed(|c| &c.tls.certificate, |c| &mut c.tls.certificate)),
    ),
    directive(
        "tls-key-file",
        FILE,
        "private key for `tls-cert-file`, in PEM format. It must not have a passphrase",
        Effect::Runtime(Parsed(|c| &c.tls.key, |c| &mut c.tls.key)),
    ),
    directive(
        "tls-client-cert-file",
        FILE,
        "certificate for outgoing connections to other nodes. The default is `tls-cert-file`",
        Effect::Runtime(Parsed(|c| &c.tls.client_certificate, |c| &mut c.tls.client_certificate)),
    ),
    directive(
        "tls-client-key-file",
        FILE,
        "private key for `tls-client-cert-file`",
        Effect::Runtime(Parsed(|c| &c.tls.client_key, |c| &mut c.tls.client_key)),
    ),
    directive(
        "tls-ca-cert-file",
        FILE,
        "CA certificate for verifying clients, in PEM format. With `tls-cluster` it is also used \
         to verify nodes, so this CA must sign every node certificate and nothing else",
        Effect::Runtime(Parsed(|c| &c.tls.ca_file, |c| &mut c.tls.ca_file)),
    ),
    directive(
        "tls-ca-cert-dir",
        ValueSyntax::Text("directory"),
        "directory of trusted CA certificates, one per file",
        Effect::Runtime(Parsed(|c| &c.tls.ca_dir, |c| &mut c.tls.ca_dir)),
    ),
    directive(
        "tls-auth-clients",
        ValueSyntax::OneOf(&["no", "yes", "optional"]),
        "require TLS clients to present a certificate signed by the CA. With `optional`, a \
         certificate is verified only if the client presents one",
        Effect::Runtime(Custom(
            |c| name_of(AUTH_CLIENTS, c.tls.auth_clients).to_owned(),
            |c, text| set_named(&mut c.tls.auth_clients, AUTH_CLIENTS, text),
        )),
    ),
    directive(
        "tls-protocols",
        ValueSyntax::Text("versions"),
        "TLS versions that clients may use. The default is \"TLSv1.2 TLSv1.3\". Older versions \
         are insecure and not supported",
        Effect::Runtime(Custom(|c| c.tls.protocols.clone(), set_protocols)),
    ),
    directive(
        "tls-prefer-server-ciphers",
        ValueSyntax::YesNo,
        "prefer the server's cipher order to the client's",
        Effect::Runtime(YesNo(
            |c| &c.tls.prefer_server_ciphers,
            |c| &mut c.tls.prefer_server_ciphers,
        )),
    ),
    directive(
        "tls-session-caching",
        ValueSyntax::YesNo,
        "let reconnecting clients resume their TLS session with a ticket",
        Effect::Runtime(YesNo(|c| &c.tls.session_caching, |c| &mut c.tls.session_caching)),
    ),
    directive(
        "tls-session-cache-timeout",
        SECONDS,
        "maximum lifetime of a TLS session ticket, in seconds. Because ticket keys rotate, a \
         ticket may expire after half of this time",
        Effect::Runtime(Seconds(|c| &c.tls.session_timeout, |c| &mut c.tls.session_timeout)),
    ),
];

fn set_protocols(config: &mut Config, text: &str) -> Result<(), ValueError> {
    let known =
        |version: &str| PROTOCOLS.iter().find(|(name, _)| name.eq_ignore_ascii_case(version));
    let versions: Vec<_> =
        text.split(' ').filter(|version| !version.is_empty()).map(known).collect();
    if versions.contains(&None) {
        let text = "Invalid tls-protocols specified. Use a combination of 'TLSv1', 'TLSv1.1', 'TLSv1.2' and 'TLSv1.3'.";
        return Err(ValueError::Invalid(text));
    }
    if !versions.is_empty() && !versions.iter().flatten().any(|(_, is_supported)| *is_supported) {
        return Err(ValueError::Invalid(
            "TLS versions before 1.2 are insecure and not supported: allow TLSv1.2 or TLSv1.3",
        ));
    }
    text.clone_into(&mut config.tls.protocols);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::AnnouncedAddress;
    use super::*;

    fn with(settings: &[(&str, &str)]) -> Config {
        let mut config = Config::default();
        for (name, value) in settings {
            let row = super::super::directive::find(name).expect("the setting exists");
            assert_eq!(
                row.apply_at_startup(&mut config, &[(*value).to_owned()]),
                Ok(None),
                "{name}"
            );
        }
        config
    }

    #[test]
    fn validation_reports_missing_and_conflicting_tls_settings() {
        let files = [("tls-port", "7"), ("tls-cert-file", "c"), ("tls-key-file", "k")];
        let assert_rejected = |config: &Config, expected: &str| {
            let text = config.validate().expect_err("validation fails").to_string();
            assert!(text.contains(expected), "{text}");
        };
        assert_rejected(&with(&files[..1]), "--tls-cert-file");
        assert_rejected(&with(&files), "--tls-auth-clients no");
        assert_eq!(with(&[&files[..], &[("tls-auth-clients", "no")]].concat()).validate(), Ok(()));
        let all = [&files[..], &[("tls-ca-cert-dir", "d")]].concat();
        assert_eq!(with(&all).validate(), Ok(()));
        assert_eq!(with(&[&all[..], &[("port", "0")]].concat()).validate(), Ok(()));
        assert_rejected(&with(&[&all[..], &[("port", "7")]].concat()), "--tls-port 7 is also");
        assert_rejected(
            &with(&[&all[..], &[("sentinel-port", "7")]].concat()),
            "--tls-port 7 is also",
        );
        assert_rejected(
            &with(&[&all[..], &[("tls-client-key-file", "k")]].concat()),
            "must be set together",
        );
        assert_rejected(&with(&[("port", "0")]), "not listen anywhere");
        assert_eq!(with(&[("port", "0"), ("unixsocket", "/s")]).validate(), Ok(()));
    }

    #[test]
    fn announced_address_round_trips() {
        for (text, plain, secure) in [
            ("a:7", 7, 7),
            ("a:7,8", 7, 8),
            ("a:0,8", 8, 8),
            ("[::1]:7,8", 7, 8),
            ("[::1]:0,8", 8, 8),
        ] {
            let announced = AnnouncedAddress::parse(text).expect(text);
            assert_eq!(announced.to_string(), text);
            assert_eq!(
                (announced.port_for(false), announced.port_for(true)),
                (plain, secure),
                "{text}"
            );
        }
        for invalid in ["", "a", "a:0", "a:7,", "a:7,0", ":0,8", "a:7,x"] {
            assert_eq!(AnnouncedAddress::parse(invalid), None, "{invalid}");
        }
    }

    #[test]
    fn tls_protocols_are_validated() {
        let mut config = Config::default();
        assert!(config.tls.allows("TLSv1.2") && config.tls.allows("TLSv1.3"));
        assert_eq!(config.set(b"tls-protocols", b"tlsv1.1 TLSv1.3"), Ok(()));
        assert!(!config.tls.allows("TLSv1.2") && config.tls.allows("TLSv1.3"));
        for (text, expected) in [("SSLv3", "Invalid tls-protocols"), ("TLSv1 TLSv1.1", "insecure")]
        {
            let error = config.set(b"tls-protocols", text.as_bytes()).expect_err(text);
            assert!(String::from_utf8_lossy(error.text()).contains(expected), "{text}");
        }
        assert_eq!(config.set(b"tls-protocols", b""), Ok(()));
        assert!(config.tls.allows("TLSv1.2"));
    }
}
