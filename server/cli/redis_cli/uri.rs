//! Parses `redis://[[user:]password@]host[:port][/db]`, and `rediss://` for TLS.

use super::CliError;
use super::quote::leading_number;

/// The parts of a URI. Omitted parts leave the corresponding options unchanged.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Uri {
    pub(super) is_tls: bool,
    pub(super) user: Option<Vec<u8>>,
    pub(super) password: Option<Vec<u8>>,
    pub(super) host: Option<String>,
    pub(super) port: Option<i64>,
    pub(super) db: Option<i64>,
}

/// Parses a URI.
///
/// # Errors
/// Fails if the scheme or a percent escape is invalid.
pub(super) fn parse(uri: &[u8]) -> Result<Uri, CliError> {
    let after = |scheme: &[u8]| {
        let (prefix, rest) = uri.split_at_checked(scheme.len())?;
        prefix.eq_ignore_ascii_case(scheme).then_some(rest)
    };
    let (is_tls, rest) = match (after(b"rediss://"), after(b"redis://")) {
        (Some(rest), _) => (true, rest),
        (None, Some(rest)) => (false, rest),
        (None, None) => return Err(CliError::failed("Invalid URI scheme")),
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
    parsed.db = db.filter(|db| !db.is_empty()).map(|db| leading_number(db).0);
    let (host, port) = match authority {
        [b'[', ipv6 @ ..] => match split_at_byte(ipv6, b']') {
            (host, Some(port)) => (host, port.strip_prefix(b":")),
            (host, None) => (host, None),
        },
        _ => split_at_byte(authority, b':'),
    };
    parsed.port = port.map(|port| leading_number(port).0);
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
fn percent_decode(mut text: &[u8]) -> Result<Vec<u8>, CliError> {
    let mut out = Vec::new();
    while let [first, rest @ ..] = text {
        text = rest;
        if *first != b'%' {
            out.push(*first);
            continue;
        }
        if text.is_empty() {
            return Err(CliError::failed("Incomplete URI encoding"));
        }
        let digit = |at: usize| text.get(at).and_then(|byte| char::from(*byte).to_digit(16));
        let (Some(high), Some(low)) = (digit(0), digit(1)) else {
            return Err(CliError::failed("Illegal character in URI encoding"));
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
            port: Some(7),
            db: Some(3),
        };
        assert_eq!(parsed, expected);
        let parsed = parse(b"redis://secret@host").expect("the URI is valid");
        assert_eq!(parsed.password, Some(b"secret".into()));
        assert_eq!((parsed.host.as_deref(), parsed.port, parsed.db), (Some("host"), None, None));
        assert_eq!(parse(b"redis://").expect("the URI is valid"), Uri::default());
        for invalid in ["http://x", "redis://%4@x", "redis://%zz@x"] {
            assert!(parse(invalid.as_bytes()).is_err(), "{invalid}");
        }
    }
}
