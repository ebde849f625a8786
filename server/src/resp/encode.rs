//! Encodes replies. Also encodes commands, for when this program acts as a client.

use steadfast_core::base::compression::Frame;
use steadfast_core::base::error::ReplyError;
use steadfast_core::base::number::{print_double, printed_as_int, push_int};
use steadfast_core::base::reply::Reply;

use super::Protocol;

/// The maximum framing overhead of a string or an aggregate header, in bytes. It covers the type,
/// length, format and line endings.
const FRAME_BYTES_MAX: usize = 20;
/// The maximum size of an encoded double.
const DOUBLE_BYTES_MAX: usize = 40;

/// Returns an upper bound on the number of bytes that `encode` appends.
#[inline]
pub(crate) fn encoded_bytes_max(reply: &Reply<'_>, protocol: Protocol) -> usize {
    if protocol == Protocol::Silent { 0 } else { bytes_max(reply) }
}

#[inline]
fn bytes_max(reply: &Reply<'_>) -> usize {
    match reply {
        Reply::Ok | Reply::Nil | Reply::NilArray | Reply::Bool(_) | Reply::Int(0..100) => 5,
        Reply::Bulk(bytes) => bytes.len() + if bytes.len() < 100 { 7 } else { FRAME_BYTES_MAX },
        other => other_bytes_max(other),
    }
}

fn other_bytes_max(reply: &Reply<'_>) -> usize {
    let content = match reply {
        Reply::Ok | Reply::Nil | Reply::NilArray | Reply::Bool(_) => return 5,
        Reply::Int(value) => {
            return b":-1\r\n".len() + value.unsigned_abs().checked_ilog10().unwrap_or(0) as usize;
        }
        Reply::Array(all) if all.len() < 100 => {
            return b"*99\r\n".len() + all.iter().map(bytes_max).sum::<usize>();
        }
        Reply::Double(_) => return DOUBLE_BYTES_MAX,
        Reply::ByProtocol(both) => return bytes_max(&both[0]).max(bytes_max(&both[1])),
        Reply::Error(error) => error.text().len(),
        Reply::Compressed(frame) => frame.length().max(ReplyError::DAMAGED_VALUE.text().len()),
        Reply::Status(bytes)
        | Reply::Bulk(bytes)
        | Reply::Verbatim(bytes)
        | Reply::VerbatimAs(_, bytes)
        | Reply::BigNumber(bytes)
        | Reply::Decimal(bytes) => bytes.len(),
        Reply::Array(all) | Reply::Set(all) | Reply::Push(all) | Reply::Several(all) => {
            all.iter().map(bytes_max).sum()
        }
        Reply::Map(pairs) | Reply::Pairs(pairs) | Reply::Sections(pairs) => pairs
            .iter()
            .map(|(key, value)| b"*2\r\n".len() + bytes_max(key) + bytes_max(value))
            .sum(),
    };
    FRAME_BYTES_MAX + content
}

/// Appends the encoding of `reply` to `out`.
pub fn encode(reply: &Reply<'_>, protocol: Protocol, out: &mut Vec<u8>) {
    if protocol == Protocol::Silent {
        return;
    }
    let resp3 = protocol == Protocol::Resp3;
    match reply {
        Reply::Ok => out.extend_from_slice(b"+OK\r\n"),
        Reply::Status(text) => line(out, b'+', text),
        Reply::Error(error) => line(out, b'-', error.text()),
        Reply::Int(value) => header(out, b':', *value),
        Reply::Bulk(bytes) => bulk(out, bytes),
        Reply::Compressed(frame) => expanded_bulk(out, *frame),
        Reply::Nil => out.extend_from_slice(if resp3 { b"_\r\n" } else { b"$-1\r\n" }),
        Reply::NilArray => out.extend_from_slice(if resp3 { b"_\r\n" } else { b"*-1\r\n" }),
        Reply::Array(replies) => all(replies, b'*', protocol, out),
        Reply::Set(replies) => all(replies, if resp3 { b'~' } else { b'*' }, protocol, out),
        Reply::Push(replies) => all(replies, if resp3 { b'>' } else { b'*' }, protocol, out),
        Reply::Several(replies) => replies.iter().for_each(|reply| encode(reply, protocol, out)),
        Reply::Map(pairs) => {
            let (prefix, count) = if resp3 { (b'%', pairs.len()) } else { (b'*', pairs.len() * 2) };
            header(out, prefix, count as i64);
            for (key, value) in pairs {
                encode(key, protocol, out);
                encode(value, protocol, out);
            }
        }
        Reply::Pairs(pairs) => {
            header(out, b'*', if resp3 { pairs.len() } else { pairs.len() * 2 } as i64);
            for (key, value) in pairs {
                if resp3 {
                    out.extend_from_slice(b"*2\r\n");
                }
                encode(key, protocol, out);
                encode(value, protocol, out);
            }
        }
        Reply::Sections(pairs) => {
            header(out, if resp3 { b'%' } else { b'*' }, pairs.len() as i64);
            for (key, value) in pairs {
                if !resp3 {
                    out.extend_from_slice(b"*2\r\n");
                }
                encode(key, protocol, out);
                encode(value, protocol, out);
            }
        }
        Reply::ByProtocol(both) => encode(&both[usize::from(resp3)], protocol, out),
        Reply::Double(value) => double(out, *value, resp3),
        Reply::Bool(value) if resp3 => {
            out.extend_from_slice(if *value { b"#t\r\n" } else { b"#f\r\n" });
        }
        Reply::Bool(value) => header(out, b':', i64::from(*value)),
        Reply::Verbatim(text) if resp3 => verbatim(out, *b"txt", text),
        Reply::VerbatimAs(format, text) if resp3 => verbatim(out, *format, text),
        Reply::Verbatim(text) | Reply::VerbatimAs(_, text) => bulk(out, text),
        Reply::BigNumber(digits) if resp3 => line(out, b'(', digits),
        Reply::Decimal(digits) if resp3 => line(out, b',', digits),
        Reply::BigNumber(digits) | Reply::Decimal(digits) => bulk(out, digits),
    }
}

/// Appends a command to `out`, as an array of bulk strings.
pub fn encode_command<W: AsRef<[u8]>>(args: &[W], out: &mut Vec<u8>) {
    header(out, b'*', args.len() as i64);
    args.iter().for_each(|arg| bulk(out, arg.as_ref()));
}

fn double(out: &mut Vec<u8>, value: f64, resp3: bool) {
    match printed_as_int(value) {
        Some(whole) if resp3 => header(out, b',', whole),
        Some(whole) => {
            let digits = whole.unsigned_abs().checked_ilog10().unwrap_or(0) + 1;
            header(out, b'$', i64::from(digits) + i64::from(whole < 0));
            push_int(out, whole);
            out.extend_from_slice(b"\r\n");
        }
        None if resp3 => line(out, b',', print_double(value).as_bytes()),
        None => bulk(out, print_double(value).as_bytes()),
    }
}

fn expanded_bulk(out: &mut Vec<u8>, frame: Frame<'_>) {
    let start = out.len();
    header(out, b'$', frame.length() as i64);
    out.reserve(frame.length() + 2);
    if frame.expand_into(out) {
        out.extend_from_slice(b"\r\n");
    } else {
        out.truncate(start);
        line(out, b'-', ReplyError::DAMAGED_VALUE.text());
    }
}

fn verbatim(out: &mut Vec<u8>, format: [u8; 3], text: &[u8]) {
    header(out, b'=', text.len() as i64 + 4);
    out.extend_from_slice(&format);
    out.push(b':');
    out.extend_from_slice(text);
    out.extend_from_slice(b"\r\n");
}

fn all(replies: &[Reply<'_>], prefix: u8, protocol: Protocol, out: &mut Vec<u8>) {
    header(out, prefix, replies.len() as i64);
    replies.iter().for_each(|reply| encode(reply, protocol, out));
}

#[inline]
fn header(out: &mut Vec<u8>, prefix: u8, value: i64) {
    let digit = |value: i64| b'0' + value as u8;
    // Most values are short, and appending a fixed-size array is faster than appending single
    // bytes.
    match value {
        0..10 => out.extend_from_slice(&[prefix, digit(value), b'\r', b'\n']),
        10..100 => {
            out.extend_from_slice(&[prefix, digit(value / 10), digit(value % 10), b'\r', b'\n']);
        }
        _ => {
            out.push(prefix);
            push_int(out, value);
            out.extend_from_slice(b"\r\n");
        }
    }
}

fn line(out: &mut Vec<u8>, prefix: u8, text: &[u8]) {
    out.push(prefix);
    out.extend_from_slice(text);
    out.extend_from_slice(b"\r\n");
}

fn bulk(out: &mut Vec<u8>, bytes: &[u8]) {
    header(out, b'$', bytes.len() as i64);
    out.extend_from_slice(bytes);
    out.extend_from_slice(b"\r\n");
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks the longest encodings of each kind of reply.
    #[test]
    fn encoded_sizes_are_bounded() {
        let text = |length| std::borrow::Cow::Owned(vec![b'x'; length]);
        let mut replies = vec![Reply::Ok, Reply::Nil, Reply::NilArray, Reply::Bool(true)];
        replies.extend([99, 100, -1, i64::MIN].map(Reply::Int));
        replies
            .extend([f64::MIN, -f64::MIN_POSITIVE, -1.234_567_890_123_456_7e-5].map(Reply::Double));
        replies.extend([0, 99, 100, 100_000].map(|length| Reply::Bulk(text(length))));
        replies.extend([
            Reply::Verbatim(text(100_000)),
            Reply::Pairs(vec![(Reply::Ok, Reply::Ok); 100]),
        ]);
        replies.push(Reply::Array(replies.clone()));
        for (reply, protocol) in
            replies.iter().flat_map(|it| [(it, Protocol::Resp2), (it, Protocol::Resp3)])
        {
            let mut out = Vec::new();
            encode(reply, protocol, &mut out);
            assert!(out.len() <= encoded_bytes_max(reply, protocol), "{}", out.escape_ascii());
        }
    }

    #[test]
    fn integral_doubles_match_print_double() {
        let near_powers =
            (0..20).flat_map(|power| [-1.0, 0.0, 0.5].map(|more| 10_u64.pow(power) as f64 + more));
        for value in near_powers.flat_map(|value| [value, -value]) {
            let (text, mut out) = (print_double(value), Vec::new());
            encode(&Reply::Double(value), Protocol::Resp2, &mut out);
            encode(&Reply::Double(value), Protocol::Resp3, &mut out);
            assert_eq!(out, format!("${}\r\n{text}\r\n,{text}\r\n", text.len()).as_bytes());
        }
    }
}
