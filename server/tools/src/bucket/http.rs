//! Reads the `AWS_*` variables, and sends signed requests with timeouts and retries.

use std::io::{self, Read};
use std::iter::repeat_n;
use std::path::Path;
use std::time::Duration;

use rusty_s3::{Bucket, Credentials, S3Action, UrlStyle};
use steadfast_server::os::{ServerVerifier, read_certificates};
use ureq::http::{Request, Response};
use ureq::unversioned::resolver::DefaultResolver;
use ureq::unversioned::transport::{ConnectProxyConnector, Connector, TcpConnector};
use ureq::{Agent, AsSendBody, Body, Proxy};

use super::tls::HttpsConnector;
use super::xml::error_details;

/// The number of requests that a download has in flight.
pub(super) const CONNECTIONS_MAX: usize = 16;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a connection may transfer nothing. A slow transfer has no time limit.
const IDLE_TIMEOUT: Duration = Duration::from_secs(20);
const RETRY_PAUSES_MS: [u64; 3] = [100, 500, 2000];
/// How often a request is repeated after those pauses, if the server asks its clients to slow down.
const SLOW_DOWN_RETRIES: usize = 12;
const SLOW_DOWN_PAUSE_MS: u64 = 5000;
/// A larger body is announced first. A server that refuses it closes the connection, and its reason would
/// be lost while the body is being sent.
const UNANNOUNCED_BYTES_MAX: u64 = 64 << 10;
const SIGNATURE_LIFETIME: Duration = Duration::from_mins(15);
const BUFFER_BYTES: usize = 64 << 10;
const ERROR_BYTES_MAX: u64 = 64 << 10;

/// The connections to one bucket.
pub(super) struct Client {
    bucket: Bucket,
    credentials: Option<Credentials>,
    agent: Agent,
}

/// Returns the first of these environment variables that is not empty.
fn variable(names: &[&str]) -> Option<String> {
    names.iter().find_map(|name| std::env::var(name).ok().filter(|value| !value.is_empty()))
}

fn locate(name: &str, endpoint: Option<String>, region: &str) -> io::Result<Bucket> {
    // Amazon's wildcard certificate does not cover a name with dots.
    let is_in_host = endpoint.is_none() && !name.contains('.');
    let style = if is_in_host { UrlStyle::VirtualHost } else { UrlStyle::Path };
    let url = endpoint.unwrap_or_else(|| format!("https://s3.{region}.amazonaws.com")).parse().ok();
    let bucket =
        url.and_then(|url| Bucket::new(url, style, name.to_owned(), region.to_owned()).ok());
    bucket.ok_or_else(|| {
        io::Error::other(
            "the bucket has no valid address. Check its name and AWS_REGION. AWS_ENDPOINT_URL must \
             begin with https:// or http://",
        )
    })
}

fn verifier() -> io::Result<ServerVerifier> {
    let found = match variable(&["AWS_CA_BUNDLE"]) {
        Some(file) => read_certificates(Path::new(&file)).map_err(|error| {
            io::Error::other(format!("cannot use the file in AWS_CA_BUNDLE: {error}"))
        })?,
        None => rustls_native_certs::load_native_certs().certs,
    };
    let text = "found no CA certificates for the bucket. Set AWS_CA_BUNDLE to a readable PEM file";
    ServerVerifier::new(found, true).ok_or_else(|| io::Error::other(text))
}

/// Chooses the proxy by the scheme of the server, as curl does. `ureq` takes the first variable that is set.
fn proxy_for(bucket: &Bucket) -> io::Result<Option<Proxy>> {
    let url = bucket.base_url();
    let own = format!("{}_proxy", url.scheme());
    let server = url.as_str().parse().map_err(io::Error::other)?;
    let is_exempt = Proxy::try_from_env().is_some_and(|any| any.is_no_proxy(&server));
    let proxy =
        variable(&[&own, &own.to_uppercase(), "all_proxy", "ALL_PROXY"]).filter(|_| !is_exempt);
    let invalid = |_| io::Error::other(format!("{own} or all_proxy is not a valid URL"));
    proxy.map(|proxy| Proxy::new(&proxy).map_err(invalid)).transpose()
}

impl Client {
    /// Configures a client for the bucket with this name. Sends no request.
    pub(super) fn from_environment(name: &str) -> io::Result<Self> {
        let endpoint = variable(&["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"]);
        let region = variable(&["AWS_REGION", "AWS_DEFAULT_REGION"]);
        let bucket = locate(name, endpoint, region.as_deref().unwrap_or("us-east-1"))?;
        let is_tls = bucket.base_url().scheme() == "https";
        let tls =
            if is_tls { HttpsConnector::new(verifier()?)? } else { HttpsConnector::default() };
        let connector =
            ().chain(ConnectProxyConnector::default()).chain(TcpConnector::default()).chain(tls);
        let config = Agent::config_builder()
            .http_status_as_error(false)
            .max_redirects(0)
            .proxy(proxy_for(&bucket)?)
            .max_idle_connections(CONNECTIONS_MAX)
            .max_idle_connections_per_host(CONNECTIONS_MAX)
            .input_buffer_size(BUFFER_BYTES)
            .output_buffer_size(BUFFER_BYTES)
            .timeout_connect(Some(CONNECT_TIMEOUT))
            .timeout_per_read(Some(IDLE_TIMEOUT))
            .timeout_per_write(Some(IDLE_TIMEOUT));
        let agent = Agent::with_parts(config.build(), connector, DefaultResolver::default());
        Ok(Self { bucket, credentials: Credentials::from_env(), agent })
    }

    pub(super) const fn bucket(&self) -> &Bucket {
        &self.bucket
    }

    pub(super) const fn credentials(&self) -> Option<&Credentials> {
        self.credentials.as_ref()
    }

    /// Sends a request once. The names of the headers must be in lower case.
    pub(super) fn send<'a, A: S3Action<'a>>(
        &self,
        mut action: A,
        headers: &[(&'static str, String)],
        body: impl AsSendBody,
    ) -> io::Result<Response<Body>> {
        let mut request = Request::builder().method(A::METHOD.to_str());
        for (name, value) in headers {
            action.headers_mut().insert(*name, value.clone());
            request = request.header(*name, value);
            if *name == "content-length"
                && value.parse().is_ok_and(|it: u64| it > UNANNOUNCED_BYTES_MAX)
            {
                request = request.header("expect", "100-continue"); // not signed, because proxies drop it
            }
        }
        let request = request.uri(action.sign(SIGNATURE_LIFETIME).as_str()).body(body);
        match self.agent.run(request.map_err(io::Error::other)?) {
            Ok(response) if response.status().is_success() => Ok(response),
            Ok(response) => Err(self.rejection(response)),
            Err(error) => {
                let server = self.bucket.base_url().origin().ascii_serialization();
                let reason = error.into_io().to_string();
                let is_untrusted = reason.contains("certificate");
                let variable = if is_untrusted { "AWS_CA_BUNDLE" } else { "AWS_ENDPOINT_URL" };
                let text =
                    format!("no reply from {server}: {reason}. Check the server and {variable}");
                Err(io::Error::other(text))
            }
        }
    }

    fn rejection(&self, response: Response<Body>) -> io::Error {
        let (status, mut xml) = (response.status(), String::new());
        // The status is enough if the body cannot be read.
        let _ = response.into_body().into_reader().take(ERROR_BYTES_MAX).read_to_string(&mut xml);
        let details = error_details(&xml);
        let (kind, advice) = match status.as_u16() {
            _ if details.starts_with(": ExpiredToken") => (
                io::ErrorKind::PermissionDenied,
                ". Start this tool again with a new AWS_SESSION_TOKEN, or with a key that does not expire",
            ),
            401 | 403 if self.credentials.is_none() => (
                io::ErrorKind::PermissionDenied,
                ". Set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
            ),
            401 | 403 => (
                io::ErrorKind::PermissionDenied,
                ". Check AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, their permissions and the clock",
            ),
            300..=399 => (io::ErrorKind::InvalidInput, ". Check AWS_REGION and AWS_ENDPOINT_URL"),
            404 => (io::ErrorKind::InvalidInput, ". Check the URL"),
            412 => (io::ErrorKind::AlreadyExists, ". The object already exists"),
            429 | 503 => (io::ErrorKind::ResourceBusy, ""),
            501 => (io::ErrorKind::Unsupported, ""),
            _ => (io::ErrorKind::Other, ""),
        };
        io::Error::new(kind, format!("the server replied {status}{details}{advice}"))
    }
}

/// Repeats `request` unless its error is permanent: for a few seconds, or for a minute if the server is busy.
pub(super) fn with_retries<T>(mut request: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    use io::ErrorKind::{AlreadyExists, InvalidInput, PermissionDenied, ResourceBusy, Unsupported};
    let mut pauses = RETRY_PAUSES_MS.into_iter();
    let mut long_pauses = repeat_n(SLOW_DOWN_PAUSE_MS, SLOW_DOWN_RETRIES);
    loop {
        let result = request();
        let pause_ms = match result.as_ref().map_err(io::Error::kind) {
            Ok(_) | Err(AlreadyExists | InvalidInput | PermissionDenied | Unsupported) => None,
            Err(ResourceBusy) => pauses.next().or_else(|| long_pauses.next()),
            Err(_) => pauses.next(),
        };
        let Some(pause_ms) = pause_ms else { return result };
        // Parallel downloads must not all come back at once.
        std::thread::sleep(Duration::from_millis(fastrand::u64(
            pause_ms * 3 / 4..=pause_ms * 5 / 4,
        )));
    }
}

/// Reads the body of a response, up to the HTTP client's limit of 10 MB.
pub(super) fn text_of(response: Response<Body>) -> io::Result<String> {
    response.into_body().read_to_string().map_err(ureq::Error::into_io)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_amazon_gets_the_bucket_in_the_host_name() {
        let url = |name, endpoint: Option<&str>| {
            let bucket = locate(name, endpoint.map(str::to_owned), "eu-west-1");
            bucket.map_or_default(|bucket| bucket.base_url().to_string())
        };
        assert_eq!(url("cache", None), "https://cache.s3.eu-west-1.amazonaws.com/");
        assert_eq!(url("my.cache", None), "https://s3.eu-west-1.amazonaws.com/my.cache/");
        assert_eq!(url("cache", Some("http://store:9000")), "http://store:9000/cache/");
        assert_eq!(url("cache", Some("store:9000")), "");
    }
}
