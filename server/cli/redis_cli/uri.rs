//! `redis://[[user:]password@]host[:port][/db]`, and `rediss://` for TLS.

use super::Stop;
use super::quote::leading_number;

/// What an address says; what it leaves out is as it was.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Uri {
    pub(super) is_tls: bool,
    pub(super) user: Option<Vec<u8>>,
    pub(super) password: Option<Vec<u8>>,
    pub(super) host: Option<String>,
    pub(super) port: Option<i64>,
    pub(super) db: Option<i64>,
}

/// Reads one.
///
/// # Errors
/// It begins with something else, or escapes nothing.
pub(super) fn parse(uri: &[u8]) -> Result<Uri, Stop> {
    let after = |scheme: &[u8]| {
        let (own, rest) = uri.split_at_checked(scheme.len())?;
        own.eq_ignore_ascii_case(scheme).then_some(rest)
    };
    let (is_tls, rest) = match (after(b"rediss://"), after(b"redis://")) {
        (Some(rest), _) => (true, rest),
        (None, Some(rest)) => (false, rest),
        (None, None) => return Err(Stop::failed("Invalid URI scheme")),
    };
    let mut found = Uri { is_tls, ..Uri::default() };
    let rest = match cut(rest, b'@') {
        (who, Some(rest)) => {
            let (user, password) = match cut(who, b':') {
                (user, Some(password)) => (user, password),
                (password, None) => (&b""[..], password),
            };
            found.user = Some(decoded(user)?).filter(|user| !user.is_empty());
            found.password = Some(decoded(password)?).filter(|password| !password.is_empty());
            rest
        }
        (rest, None) => rest,
    };
    let (place, db) = cut(rest, b'/');
    found.db = db.filter(|db| !db.is_empty()).map(|db| leading_number(db).0);
    let (host, port) = match place {
        [b'[', six @ ..] => match cut(six, b']') {
            (host, Some(port)) => (host, port.strip_prefix(b":")),
            (host, None) => (host, None),
        },
        _ => cut(place, b':'),
    };
    found.port = port.map(|port| leading_number(port).0);
    let host = String::from_utf8_lossy(host).into_owned();
    found.host = Some(host).filter(|host| !host.is_empty());
    Ok(found)
}

fn cut(text: &[u8], mark: u8) -> (&[u8], Option<&[u8]>) {
    let at = text.iter().position(|byte| *byte == mark).unwrap_or(text.len());
    let (first, rest) = text.split_at(at);
    (first, rest.split_first().map(|(_, rest)| rest))
}

/// `%41` is A.
fn decoded(mut text: &[u8]) -> Result<Vec<u8>, Stop> {
    let mut out = Vec::new();
    while let [first, rest @ ..] = text {
        text = rest;
        if *first != b'%' {
            out.push(*first);
            continue;
        }
        if text.is_empty() {
            return Err(Stop::failed("Incomplete URI encoding"));
        }
        let digit = |at: usize| text.get(at).and_then(|byte| char::from(*byte).to_digit(16));
        let (Some(high), Some(low)) = (digit(0), digit(1)) else {
            return Err(Stop::failed("Illegal character in URI encoding"));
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
    fn all_parts_are_read() {
        let found = parse(b"rediss://me:p%40ss@[::1]:7/3").expect("it is one");
        let expected = Uri {
            is_tls: true,
            user: Some(b"me".into()),
            password: Some(b"p@ss".into()),
            host: Some("::1".to_owned()),
            port: Some(7),
            db: Some(3),
        };
        assert_eq!(found, expected);
        let found = parse(b"redis://secret@host").expect("it is one");
        assert_eq!(found.password, Some(b"secret".into()));
        assert_eq!((found.host.as_deref(), found.port, found.db), (Some("host"), None, None));
        assert_eq!(parse(b"redis://").expect("it is one"), Uri::default());
        for wrong in ["http://x", "redis://%4@x", "redis://%zz@x"] {
            assert!(parse(wrong.as_bytes()).is_err(), "{wrong}");
        }
    }
}
