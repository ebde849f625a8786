//! Defends every request against other web sites: DNS rebinding, cross-site requests, framing and
//! injected scripts.

use std::net::IpAddr;
use std::sync::Arc;

use axum::Extension;
use axum::extract::{Request, State};
use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};

use crate::ports::Browser;

const RESPONSE_HEADERS: [(&str, &str); 6] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
         connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'; \
         require-trusted-types-for 'script'",
    ),
    ("cache-control", "no-store"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    // With `no-referrer`, browsers would send `Origin: null` with the console's own forms.
    ("referrer-policy", "same-origin"),
    ("x-content-type-options", "nosniff"),
];

/// Headers that proxies add to a request.
const PROXY_HEADERS: [&str; 5] =
    ["forwarded", "via", "x-forwarded-for", "x-forwarded-proto", "x-real-ip"];

const UNKNOWN_HOST: &str = "forbidden: the console does not know this host name. Use an IP \
     address or localhost, or add the name to --console-hosts\n";
const CROSS_SITE: &str =
    "forbidden: the request did not come from the console's own pages. Nothing was changed\n";

/// Rejects a request that another site may have caused, and adds the security headers to the
/// response. `hosts` is the allowed host names, separated by spaces.
pub(crate) async fn check(
    State(hosts): State<Arc<str>>,
    Extension(browser): Extension<Browser>,
    mut request: Request,
    next: Next,
) -> Response {
    let headers = request.headers();
    let mut response = match authority(headers).filter(|it| is_allowed_host(it.host(), &hosts)) {
        None => (StatusCode::FORBIDDEN, UNKNOWN_HOST).into_response(),
        Some(authority) if !is_own_request(request.method(), headers, &authority) => {
            (StatusCode::FORBIDDEN, CROSS_SITE).into_response()
        }
        Some(authority) => {
            // A local browser that names another host has most likely come through a local proxy.
            let is_proxied = PROXY_HEADERS.iter().any(|name| headers.contains_key(*name))
                || browser.is_local() && !is_loopback(authority.host());
            request.extensions_mut().insert(Browser { is_proxied, ..browser });
            next.run(request).await
        }
    };
    for (name, value) in RESPONSE_HEADERS {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

/// Returns a header's value, if it is present and is text.
pub(crate) fn header<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

/// Returns the host and port under which the browser knows the console.
pub(crate) fn authority(headers: &HeaderMap) -> Option<Authority> {
    header(headers, "host")?.parse().ok()
}

fn parse_ip(host: &str) -> Option<IpAddr> {
    host.trim_matches(['[', ']']).parse().ok()
}

fn is_loopback(host: &str) -> bool {
    host.eq_ignore_ascii_case("localhost") || parse_ip(host).is_some_and(|ip| ip.is_loopback())
}

/// DNS rebinding needs a name that the attacker controls, so an IP address is always safe.
fn is_allowed_host(host: &str, hosts: &str) -> bool {
    let mut names = hosts.split_ascii_whitespace().chain(["localhost"]);
    parse_ip(host).is_some() || names.any(|name| name.eq_ignore_ascii_case(host))
}

/// Another site may link to a page, but may neither load one in the background nor send a form.
fn is_own_request(method: &Method, headers: &HeaderMap, authority: &Authority) -> bool {
    if [Method::GET, Method::HEAD].contains(method) {
        let site = header(headers, "sec-fetch-site");
        return site.is_none_or(|site| site == "same-origin" || site == "none")
            || header(headers, "sec-fetch-dest") == Some("document");
    }
    // The scheme is not compared, because a proxy may have ended the browser's TLS connection.
    let origin = header(headers, "origin").and_then(|origin| origin.split_once("://"));
    origin.is_some_and(|(_, origin)| origin.eq_ignore_ascii_case(authority.as_str()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_addresses_and_listed_names_are_allowed() {
        for host in ["localhost", "127.0.0.1", "[::1]", "10.1.2.3", "Cache.Example"] {
            assert!(is_allowed_host(host, "other cache.example"), "{host}");
        }
        for host in ["", "evil.example", "localhost.evil.example", "127.0.0.1.evil.example"] {
            assert!(!is_allowed_host(host, "other cache.example"), "{host}");
        }
    }
}
