//! Reads the XML replies of a server. Servers differ in their namespaces, so only local names count.

use std::io;

use percent_encoding::percent_decode_str;
use roxmltree::{Document, Node};

/// One page of a listing.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Page {
    /// Each key with its size.
    pub(super) objects: Vec<(String, u64)>,
    pub(super) prefixes: Vec<String>,
    /// The token for the next page, unless this is the last.
    pub(super) next: Option<String>,
}

pub(super) fn invalid_reply(reason: impl std::fmt::Display) -> io::Error {
    io::Error::other(format!("unexpected reply from the server: {reason}. Check AWS_ENDPOINT_URL"))
}

fn children<'a>(parent: Node<'a, 'a>, name: &str) -> impl Iterator<Item = Node<'a, 'a>> {
    parent.children().filter(move |child| child.tag_name().name() == name)
}

fn text<'a>(parent: Node<'a, 'a>, name: &str) -> Option<&'a str> {
    children(parent, name).next()?.text()
}

/// Servers send white space while a slow request runs, even before the declaration.
fn parse(xml: &str) -> io::Result<Document<'_>> {
    Document::parse(xml.trim_start()).map_err(invalid_reply)
}

/// Returns the code and the message of an error, each after a colon. The other elements may repeat the
/// request, with its session token.
pub(super) fn error_details(xml: &str) -> String {
    let Ok(document) = parse(xml) else { return String::new() };
    let details =
        ["Code", "Message"].into_iter().filter_map(|it| text(document.root_element(), it));
    details.flat_map(|text| [": ", text.trim_end_matches('.')]).collect()
}

/// Parses a reply with the status 200, which can still be an error.
fn result<'a>(xml: &'a str, root: &str) -> io::Result<Document<'a>> {
    let document = parse(xml)?;
    match document.root_element().tag_name().name() {
        "Error" => Err(io::Error::other(format!("the server replied{}", error_details(xml)))),
        name if name == root => Ok(document),
        _ => Err(invalid_reply(format!("it is no {root}"))),
    }
}

fn required<'a>(parent: Node<'a, 'a>, name: &str) -> io::Result<&'a str> {
    text(parent, name).ok_or_else(|| invalid_reply(format!("it has no {name}")))
}

pub(super) fn upload_id(xml: &str) -> io::Result<String> {
    let document = result(xml, "InitiateMultipartUploadResult")?;
    required(document.root_element(), "UploadId").map(str::to_owned)
}

pub(super) fn check_completion(xml: &str) -> io::Result<()> {
    result(xml, "CompleteMultipartUploadResult").map(drop)
}

pub(super) fn page(xml: &str) -> io::Result<Page> {
    let document = result(xml, "ListBucketResult")?;
    let root = document.root_element();
    let name = |parent, element| {
        let name = required(parent, element)?;
        if text(root, "EncodingType") != Some("url") {
            return Ok(name.to_owned());
        }
        io::Result::Ok(percent_decode_str(&name.replace('+', " ")).decode_utf8_lossy().into_owned())
    };
    let object = |it| {
        Ok((name(it, "Key")?, text(it, "Size").map_or(Ok(0), str::parse).map_err(invalid_reply)?))
    };
    let next = match text(root, "IsTruncated") {
        Some("false") => None,
        Some(_) => Some(required(root, "NextContinuationToken")?),
        None => text(root, "NextContinuationToken"),
    };
    Ok(Page {
        objects: children(root, "Contents").map(object).collect::<io::Result<_>>()?,
        prefixes: children(root, "CommonPrefixes")
            .map(|it| name(it, "Prefix"))
            .collect::<io::Result<_>>()?,
        next: next.map(str::to_owned),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listing_is_read_in_any_namespace_and_is_never_cut_short() {
        let contents = "<EncodingType>url</EncodingType><Contents><Key>a+b%2B&amp;</Key><Size>7</Size></Contents>\
                        <CommonPrefixes><Prefix>c/</Prefix></CommonPrefixes>";
        for namespace in ["", " xmlns='http://doc.s3.amazonaws.com/2006-03-01'"] {
            let reply = |rest: &str| {
                page(&format!(
                    "\n <?xml version='1.0'?><ListBucketResult{namespace}>{contents}{rest}</ListBucketResult>"
                ))
            };
            let (objects, prefixes) = (vec![("a b+&".to_owned(), 7)], vec!["c/".to_owned()]);
            assert_eq!(reply("").unwrap(), Page { objects, prefixes, next: None });
            assert!(reply("<IsTruncated>true</IsTruncated>").is_err());
        }
        assert!(page("<html></html>").is_err());
    }
}
