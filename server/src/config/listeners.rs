//! Where clients come in besides `port`, where this node calls from, and what clients and nodes are trusted by.

use std::net::ToSocketAddrs;
use std::time::Duration;

use super::Config;
use super::directive::{Directive, Effect};
use super::error::{ValidationError, ValueError};
use super::server::{PORT, SECONDS, directive, own, put, put_seconds, put_yes_no, yes_no};
use super::syntax::Form;

pub(super) const FILE: Form = Form::Word("file");
const AUTH_CLIENTS: &[&str] = &["no", "yes", "optional"];
/// As Redis names versions of TLS, and whether there are these here.
const PROTOCOLS: [(&str, bool); 4] =
    [("TLSv1", false), ("TLSv1.1", false), ("TLSv1.2", true), ("TLSv1.3", true)];

/// TLS, with clients and among nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TlsSettings {
    /// Port for clients that speak it; 0 for none.
    pub port: u16,
    /// Whether nodes speak it with each other.
    pub cluster: bool,
    /// This node's certificate, with those that lead from it to the authority: a file, as all that follow.
    pub certificate: String,
    /// Its private key.
    pub key: String,
    /// What this node shows to others that it calls; empty for `certificate`.
    pub client_certificate: String,
    /// The key of that one.
    pub client_key: String,
    /// The authority whose certificates are trusted.
    pub authority: String,
    /// A directory of more of them.
    pub authorities: String,
    /// Which clients have to show a certificate.
    pub auth_clients: AuthClients,
    /// Versions, in Redis's names; empty for all that there are.
    pub protocols: String,
    /// Whether this node's order of ciphers counts, and not the client's.
    pub prefers_own_ciphers: bool,
    /// Whether clients may resume sessions.
    pub resumes: bool,
    /// For how long.
    pub resumes_within: Duration,
}

/// Which clients have to show a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AuthClients {
    /// None: none is asked for.
    No,
    /// All.
    Yes,
    /// None, but one that is shown has to be good.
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
            authority: String::new(),
            authorities: String::new(),
            auth_clients: AuthClients::Yes,
            protocols: String::new(),
            prefers_own_ciphers: false,
            resumes: true,
            resumes_within: Duration::from_secs(300),
        }
    }
}

impl TlsSettings {
    /// Whether anybody speaks it.
    pub(crate) const fn is_used(&self) -> bool {
        self.port > 0 || self.cluster
    }

    /// Whether this version may be spoken, by Redis's name for it.
    pub(crate) fn allows(&self, protocol: &str) -> bool {
        self.protocols.is_empty()
            || self.protocols.split(' ').any(|own| own.eq_ignore_ascii_case(protocol))
    }

    /// Whether files are named for all that is asked for.
    ///
    /// # Errors
    /// A certificate, key or CA setting is missing.
    pub(crate) fn validate(&self) -> Result<(), ValidationError> {
        if !self.is_used() {
            return Ok(());
        }
        let trusts = self.cluster || self.auth_clients != AuthClients::No;
        let has_authority = !(self.authority.is_empty() && self.authorities.is_empty());
        if self.certificate.is_empty() || self.key.is_empty() || trusts && !has_authority {
            return Err(match (self.cluster, trusts) {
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
    /// The addresses and ports for clients, for the log.
    pub(crate) fn describe_listeners(&self) -> String {
        let listeners = [
            (self.port > 0).then(|| format!("port {}", self.port)),
            (self.tls.port > 0).then(|| format!("port {} for TLS", self.tls.port)),
            (!self.unixsocket.is_empty()).then(|| format!("the Unix socket {}", self.unixsocket)),
        ];
        let listeners: Vec<String> = listeners.into_iter().flatten().collect();
        format!("{}, {}", self.bind, listeners.join(", "))
    }

    /// The `listenerN` fields of INFO. As in Redis, the number is that of the listener's kind.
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

/// A row for a file.
macro_rules! file {
    ($name:literal, $about:literal, $field:ident) => {
        directive(
            $name,
            FILE,
            $about,
            Effect::Live(own(|c| c.tls.$field.clone(), |c, text| put(&mut c.tls.$field, text))),
        )
    };
}

/// See the file's head.
pub(super) const TABLE: &[Directive] = &[
    directive(
        "unixsocket",
        Form::Word("path"),
        "a Unix socket for clients of this machine. What a server that is gone has left there is replaced; protected mode lets its clients in",
        Effect::Start(own(|c| c.unixsocket.clone(), |c, text| put(&mut c.unixsocket, text))),
    ),
    directive(
        "unixsocketperm",
        Form::Octal(0o777),
        "who may use it, as chmod has it, such as 770; 0 leaves it to the umask",
        Effect::Start(own(
            |c| format!("{:o}", c.unixsocketperm),
            |c, text| {
                c.unixsocketperm =
                    u32::from_str_radix(text, 8).expect("the form has checked the digits");
                Ok(())
            },
        )),
    ),
    directive(
        "tcp-backlog",
        Form::Number(0, i32::MAX as i64),
        "connections that may wait to be accepted, as far as the system allows it (net.core.somaxconn)",
        Effect::Start(own(|c| c.tcp_backlog.to_string(), |c, text| put(&mut c.tcp_backlog, text))),
    ),
    directive(
        "bind-source-addr",
        Form::Word("address"),
        "the IP address or host name from which this node calls the others of its cluster",
        Effect::Start(own(
            |c| c.bind_source_addr.map(|address| address.to_string()).unwrap_or_default(),
            |c, text| {
                let resolve = |host: &str| Some((host, 0).to_socket_addrs().ok()?.next()?.ip());
                let wrong =
                    ValueError::Invalid("argument is neither an IP address nor a known host");
                c.bind_source_addr =
                    if text.is_empty() { None } else { Some(resolve(text).ok_or(wrong)?) };
                Ok(())
            },
        )),
    ),
    directive(
        "tls-port",
        PORT,
        "port for clients that speak TLS; with `port 0` there is no other, and `sentinel-port` speaks it, too",
        Effect::Live(own(|c| c.tls.port.to_string(), |c, text| put(&mut c.tls.port, text))),
    ),
    directive(
        "tls-cluster",
        Form::YesNo,
        "whether nodes speak TLS with each other: all of them, or none. Each shows its certificate; who shows none of the authority's is \
         refused. A node's certificate names the host at which `cluster` says that it is",
        Effect::Start(own(
            |c| yes_no(c.tls.cluster),
            |c, text| put_yes_no(&mut c.tls.cluster, text),
        )),
    ),
    file!(
        "tls-cert-file",
        "this node's certificate, in PEM form, for clients and other nodes. Files that change are read again by themselves, for new \
         connections; those that can't be used leave the old ones in force, and the log says so",
        certificate
    ),
    file!("tls-key-file", "its private key, in PEM form, without a passphrase", key),
    file!(
        "tls-client-cert-file",
        "the certificate that this node shows to other nodes when it calls them, if that is another one",
        client_certificate
    ),
    file!("tls-client-key-file", "the private key of that one", client_key),
    file!(
        "tls-ca-cert-file",
        "the certificate of the authority by which clients are trusted, in PEM form. With `tls-cluster` it is the one that made all nodes' \
         certificates, and no others",
        authority
    ),
    directive(
        "tls-ca-cert-dir",
        Form::Word("directory"),
        "a directory of such certificates, a file each",
        Effect::Live(own(
            |c| c.tls.authorities.clone(),
            |c, text| put(&mut c.tls.authorities, text),
        )),
    ),
    directive(
        "tls-auth-clients",
        Form::OneOf(AUTH_CLIENTS),
        "whether clients at `tls-port` have to show a certificate of the authority; with `optional` only one that is shown has to be good",
        Effect::Live(own(
            |c| {
                let text = match c.tls.auth_clients {
                    AuthClients::No => "no",
                    AuthClients::Yes => "yes",
                    AuthClients::Optional => "optional",
                };
                text.to_owned()
            },
            |c, text| {
                c.tls.auth_clients = match text {
                    "no" => AuthClients::No,
                    "optional" => AuthClients::Optional,
                    _ => AuthClients::Yes,
                };
                Ok(())
            },
        )),
    ),
    directive(
        "tls-protocols",
        Form::Word("versions"),
        "versions of TLS that clients may speak, such as \"TLSv1.2 TLSv1.3\", which are all that there are; older ones are not safe, and are \
         never spoken",
        Effect::Live(own(|c| c.tls.protocols.clone(), set_protocols)),
    ),
    directive(
        "tls-prefer-server-ciphers",
        Form::YesNo,
        "whether the server's order of ciphers counts, and not the client's",
        Effect::Live(own(
            |c| yes_no(c.tls.prefers_own_ciphers),
            |c, text| put_yes_no(&mut c.tls.prefers_own_ciphers, text),
        )),
    ),
    directive(
        "tls-session-caching",
        Form::YesNo,
        "whether clients that come back may resume their session, by a ticket that they keep",
        Effect::Live(own(
            |c| yes_no(c.tls.resumes),
            |c, text| put_yes_no(&mut c.tls.resumes, text),
        )),
    ),
    directive(
        "tls-session-cache-timeout",
        SECONDS,
        "seconds for which they may, as near as the keys of tickets are changed: never for longer, and for half of it at the least",
        Effect::Live(own(
            |c| c.tls.resumes_within.as_secs().to_string(),
            |c, text| put_seconds(&mut c.tls.resumes_within, text),
        )),
    ),
];

fn set_protocols(config: &mut Config, text: &str) -> Result<(), ValueError> {
    let known = |word: &str| PROTOCOLS.iter().find(|(name, _)| name.eq_ignore_ascii_case(word));
    let words: Vec<_> = text.split(' ').filter(|word| !word.is_empty()).map(known).collect();
    if words.contains(&None) {
        let text = "Invalid tls-protocols specified. Use a combination of 'TLSv1', 'TLSv1.1', 'TLSv1.2' and 'TLSv1.3'.";
        return Err(ValueError::Invalid(text));
    }
    if !words.is_empty() && !words.iter().flatten().any(|(_, is_there)| *is_there) {
        return Err(ValueError::Invalid(
            "TLS before 1.2 is not safe, and is not there: allow TLSv1.2 or TLSv1.3",
        ));
    }
    text.clone_into(&mut config.tls.protocols);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::Announced;
    use super::*;

    fn with(settings: &[(&str, &str)]) -> Config {
        let mut config = Config::default();
        for (name, value) in settings {
            let row = super::super::directive::named(name).expect("it is in the table");
            assert_eq!(row.start(&mut config, &[(*value).to_owned()]), Ok(None), "{name}");
        }
        config
    }

    /// What is missing, or contradicts itself, is named.
    #[test]
    fn tls_needs_its_files() {
        let files = [("tls-port", "7"), ("tls-cert-file", "c"), ("tls-key-file", "k")];
        let refused = |config: &Config, word: &str| {
            let text = config.validate().expect_err("it must be refused").to_string();
            assert!(text.contains(word), "{text}");
        };
        refused(&with(&files[..1]), "--tls-cert-file");
        refused(&with(&files), "--tls-auth-clients no");
        assert_eq!(with(&[&files[..], &[("tls-auth-clients", "no")]].concat()).validate(), Ok(()));
        let all = [&files[..], &[("tls-ca-cert-dir", "d")]].concat();
        assert_eq!(with(&all).validate(), Ok(()));
        assert_eq!(with(&[&all[..], &[("port", "0")]].concat()).validate(), Ok(()));
        refused(&with(&[&all[..], &[("port", "7")]].concat()), "--tls-port 7 is also");
        refused(&with(&[&all[..], &[("sentinel-port", "7")]].concat()), "--tls-port 7 is also");
        refused(&with(&[&all[..], &[("tls-client-key-file", "k")]].concat()), "need each other");
        refused(&with(&[("port", "0")]), "not listen anywhere");
        assert_eq!(with(&[("port", "0"), ("unixsocket", "/s")]).validate(), Ok(()));
    }

    /// What nodes tell each other of their ports is read as it was written, and clients are told the one that they can use.
    #[test]
    fn ports_are_announced() {
        for (text, plain, secure) in [
            ("a:7", 7, 7),
            ("a:7,8", 7, 8),
            ("a:0,8", 8, 8),
            ("[::1]:7,8", 7, 8),
            ("[::1]:0,8", 8, 8),
        ] {
            let told = Announced::parse(text).expect(text);
            assert_eq!(told.to_string(), text);
            assert_eq!((told.port_for(false), told.port_for(true)), (plain, secure), "{text}");
        }
        for wrong in ["", "a", "a:0", "a:7,", "a:7,0", ":0,8", "a:7,x"] {
            assert_eq!(Announced::parse(wrong), None, "{wrong}");
        }
    }

    /// Versions by Redis's names, refused in its words; what is not safe is not there.
    #[test]
    fn versions_of_tls() {
        let mut config = Config::default();
        assert!(config.tls.allows("TLSv1.2") && config.tls.allows("TLSv1.3"));
        assert_eq!(config.set(b"tls-protocols", b"tlsv1.1 TLSv1.3"), Ok(()));
        assert!(!config.tls.allows("TLSv1.2") && config.tls.allows("TLSv1.3"));
        for (text, why) in [("SSLv3", "Invalid tls-protocols"), ("TLSv1 TLSv1.1", "not safe")] {
            let refused = config.set(b"tls-protocols", text.as_bytes()).expect_err(text);
            assert!(String::from_utf8_lossy(refused.text()).contains(why), "{text}");
        }
        assert_eq!(config.set(b"tls-protocols", b""), Ok(()));
        assert!(config.tls.allows("TLSv1.2"));
    }
}
