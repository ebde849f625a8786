//! Parses `redis://[[user:]password@]host[:port][/db]`, and `rediss://` for TLS.

pub(super) const DEFAULT_HOST: &str = "127.0.0.1";
pub(super) const DEFAULT_PORT: u16 = 6379;

/// An invalid URI. The messages never repeat the URI, which may contain a password.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum UriError {
    #[error("Invalid URI scheme")]
    Scheme,
    #[error("Incomplete URI encoding")]
    IncompleteEscape,
    #[error("Illegal character in URI encoding")]
    InvalidEscape,
    #[error("the port in the URI must be a number from 1 to 65535")]
    Port,
    #[error("this tool works on all databases; remove the database number from the URI")]
    Database,
    #[error("the user name and the password in the URI must be UTF-8")]
    Credentials,
    #[error("write `@` as `%40` in the user name and the password of the URI")]
    UnescapedAt,
    #[error("a URI cannot be combined with --host or --port")]
    Conflict,
    #[error("query parameters are not supported in the URI")]
    Query,
    #[error("pass a URI with --uri, not with --host")]
    InHost,
}

/// The server that a URI names, with the defaults filled in.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ServerUri {
    pub(crate) is_tls: bool,
    pub(crate) user: Option<String>,
    pub(crate) password: Option<String>,
    pub(crate) host: String,
    pub(crate) port: u16,
}

impl ServerUri {
    /// Parses the URI of a whole server, as opposed to one of its databases.
    ///
    /// # Errors
    /// Fails if the URI is malformed, or selects a database other than 0.
    pub(crate) fn parse(text: &str) -> Result<Self, UriError> {
        // Otherwise a part of the password would become the host, and appear in error messages.
        if text.matches('@').count() > 1 {
            return Err(UriError::UnescapedAt);
        }
        if text.rsplit('@').next().is_some_and(|address| address.contains('?')) {
            return Err(UriError::Query);
        }
        let uri = parse(text.as_bytes())?;
        if uri.db.is_some_and(|db| db != b"0") {
            return Err(UriError::Database);
        }
        let port = |digits| str::from_utf8(digits).ok()?.parse().ok().filter(|port| *port != 0);
        let utf8 = |bytes| String::from_utf8(bytes).map_err(|_| UriError::Credentials);
        Ok(Self {
            is_tls: uri.is_tls,
            user: uri.user.map(utf8).transpose()?,
            password: uri.password.map(utf8).transpose()?,
            host: uri.host.unwrap_or_else(|| DEFAULT_HOST.to_owned()),
            port: uri.port.map_or(Some(DEFAULT_PORT), port).ok_or(UriError::Port)?,
        })
    }
}

/// The parts of a URI. Omitted parts leave the corresponding options unchanged.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Uri<'a> {
    pub(crate) is_tls: bool,
    pub(crate) user: Option<Vec<u8>>,
    pub(crate) password: Option<Vec<u8>>,
    pub(crate) host: Option<String>,
    pub(crate) port: Option<&'a [u8]>,
    pub(crate) db: Option<&'a [u8]>,
}

/// Parses a URI.
///
/// # Errors
/// Fails if the scheme or a percent escape is invalid.
pub(crate) fn parse(uri: &[u8]) -> Result<Uri<'_>, UriError> {
    let after = |scheme: &[u8]| {
        let (prefix, rest) = uri.split_at_checked(scheme.len())?;
        prefix.eq_ignore_ascii_case(scheme).then_some(rest)
    };
    let (is_tls, rest) = match (after(b"rediss://"), after(b"redis://")) {
        (Some(rest), _) => (true, rest),
        (None, Some(rest)) => (false, rest),
        (None, None) => return Err(UriError::Scheme),
    };
    let mut parsed = Uri { is_tls, ..Uri::default() };
    let rest = match split_at_byte(rest, b'@') {
        (credentials, Some(rest)) => {
            let (user, password) = match split_at_byte(credentials, b':') {
                (user, Some(password)) => (user, password),
                (password, None) => (&b""[..], password),
            };
            parsed.user = Some(percent_decode(user)?).filter(|user| !user.is_empty());
            parsed.password =
                Some(percent_decode(password)?).filter(|password| !password.is_empty());
            rest
        }
        (rest, None) => rest,
    };
    let (authority, db) = split_at_byte(rest, b'/');
    parsed.db = db.filter(|db| !db.is_empty());
    let (host, port) = match authority {
        [b'[', ipv6 @ ..] => match split_at_byte(ipv6, b']') {
            (host, None | Some([])) => (host, None),
            (host, Some([b':', port @ ..])) => (host, Some(port)),
            (_, Some(_)) => return Err(UriError::Port),
        },
        _ => split_at_byte(authority, b':'),
    };
    parsed.port = port;
    let host = String::from_utf8_lossy(host).into_owned();
    parsed.host = Some(host).filter(|host| !host.is_empty());
    Ok(parsed)
}

fn split_at_byte(text: &[u8], separator: u8) -> (&[u8], Option<&[u8]>) {
    let at = text.iter().position(|byte| *byte == separator).unwrap_or(text.len());
    let (first, rest) = text.split_at(at);
    (first, rest.split_first().map(|(_, rest)| rest))
}

/// Decodes percent escapes, such as `%41` for `A`.
fn percent_decode(mut text: &[u8]) -> Result<Vec<u8>, UriError> {
    let mut out = Vec::new();
    while let [first, rest @ ..] = text {
        text = rest;
        if *first != b'%' {
            out.push(*first);
            continue;
        }
        if text.is_empty() {
            return Err(UriError::IncompleteEscape);
        }
        let digit = |at: usize| text.get(at).and_then(|byte| char::from(*byte).to_digit(16));
        let (Some(high), Some(low)) = (digit(0), digit(1)) else {
            return Err(UriError::InvalidEscape);
        };
        out.push((high * 16 + low) as u8);
        text = &text[2..];
    }
    Ok(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_uri_parts_are_parsed() {
        let parsed = parse(b"rediss://me:p%40ss@[::1]:7/3").expect("the URI is valid");
        let expected = Uri {
            is_tls: true,
            user: Some(b"me".into()),
            password: Some(b"p@ss".into()),
            host: Some("::1".to_owned()),
            port: Some(b"7"),
            db: Some(b"3"),
        };
        assert_eq!(parsed, expected);
        let parsed = parse(b"redis://secret@host").expect("the URI is valid");
        assert_eq!(parsed.password, Some(b"secret".into()));
        assert_eq!((parsed.host.as_deref(), parsed.port, parsed.db), (Some("host"), None, None));
        assert_eq!(parse(b"redis://").expect("the URI is valid"), Uri::default());
        for invalid in ["http://x", "redis://[::1]7", "redis://%4@x", "redis://%zz@x"] {
            assert!(parse(invalid.as_bytes()).is_err(), "{invalid}");
        }
    }

    #[test]
    fn server_uri_rejects_bad_ports_and_databases() {
        assert_eq!(ServerUri::parse("redis://host/0").map(|uri| uri.port), Ok(6379));
        assert_eq!(ServerUri::parse("redis://host/1"), Err(UriError::Database));
        assert_eq!(ServerUri::parse("redis://%ff@host"), Err(UriError::Credentials));
        assert_eq!(ServerUri::parse("redis://:p@ss@host"), Err(UriError::UnescapedAt));
        for port in ["", "0", "63x", "70000"] {
            assert_eq!(ServerUri::parse(&format!("redis://host:{port}")), Err(UriError::Port));
        }
    }
}
