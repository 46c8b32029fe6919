//! The HTTP client for S3 and for logins. It follows no redirects. Only requests with TLS use a proxy, which therefore
//! sees no credentials.

#[cfg(test)]
mod certificate_tests;
mod tls;
mod verifier;

use std::net::IpAddr;
use std::time::{Duration, Instant};

use bytes::Bytes;
use ipnet::IpNet;
use reqsign_core::HttpSend;
use ureq::config::Config;
use ureq::http::{Method, Request, Response, Uri};
use ureq::tls::{PemItem, parse_pem};
use ureq::unversioned::resolver::DefaultResolver;
use ureq::unversioned::transport::{ConnectProxyConnector, Connector as _, TcpConnector};
use ureq::{Agent, Body, Proxy, ProxyProtocol};

use self::tls::TlsConnector;
use crate::host::variable;
use crate::profile::Profile;
use crate::{CONNECTIONS_MAX, Error};

const SILENCE_MAX: Duration = Duration::from_secs(30);
const REPLY_BYTES_MAX: u64 = 16 << 20;
const SYSTEM_CA_FILES: [&str; 3] =
    ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/cert.pem"];

#[derive(Clone, Debug)]
pub(crate) struct Http {
    direct: Agent,
    proxied: Agent,
    tls: TlsConnector,
    /// The value of `NO_PROXY`.
    exceptions: String,
}

impl Http {
    /// `needs_tls` is about the bucket. A login may use TLS without that.
    pub(crate) fn new(profile: &Profile, needs_tls: bool) -> Result<Http, Error> {
        let named = profile.get("ca_bundle").or_else(|| variable("SSL_CERT_FILE"));
        let files = named.as_deref().map_or(SYSTEM_CA_FILES.to_vec(), |file| vec![file]);
        let pem = files.iter().find_map(|file| std::fs::read(file).ok()).unwrap_or_default();
        let certificates = Vec::from_iter(parse_pem(&pem).filter_map(|item| match item {
            Ok(PemItem::Certificate(certificate)) => Some(certificate.der().to_vec().into()),
            _ => None,
        }));
        if needs_tls && certificates.is_empty() {
            return Err(Error::usage(format!("{} has no CA certificates; AWS_CA_BUNDLE names others", files[0])));
        }
        // The message does not quote the variable, which may have a password.
        let invalid = || Error::usage("HTTPS_PROXY is not http://HOST:PORT or https://HOST:PORT");
        let proxy = in_either_case("HTTPS_PROXY").map(|url| proxy(&url).ok_or_else(invalid)).transpose()?;
        let exceptions = in_either_case("NO_PROXY").unwrap_or_default();
        let tls = TlsConnector::new(certificates);
        Ok(Http { direct: agent(config(None), &tls), proxied: agent(config(proxy), &tls), tls, exceptions })
    }

    /// Returns a client with the same settings, which shares no connection with this one.
    pub(crate) fn with_own_connections(&self) -> Http {
        let [direct, proxied] = [&self.direct, &self.proxied].map(|shared| agent(shared.config().clone(), &self.tls));
        Http { direct, proxied, ..self.clone() }
    }

    /// Sends a request once.
    pub(crate) fn send(&self, request: Request<&[u8]>) -> Result<Response<Body>, ureq::Error> {
        let agent = self.agent_for(request.uri());
        let has_body = [Method::PUT, Method::POST].contains(request.method());
        if has_body { agent.run(request) } else { agent.run(request.map(|_| ())) }
    }

    /// Like [`Http::send`]. The deadline also applies to reading the reply's body.
    pub(crate) fn send_by(&self, request: Request<&[u8]>, deadline: Instant) -> Result<Response<Body>, ureq::Error> {
        let left = deadline.saturating_duration_since(Instant::now());
        self.send(self.agent_for(request.uri()).configure_request(request).timeout_global(Some(left)).build())
    }

    fn agent_for(&self, uri: &Uri) -> &Agent {
        if uses_proxy(uri, &self.exceptions) { &self.proxied } else { &self.direct }
    }
}

impl HttpSend for Http {
    async fn http_send(&self, request: Request<Bytes>) -> reqsign_core::Result<Response<Bytes>> {
        let failed = |error: ureq::Error| reqsign_core::Error::unexpected(error.to_string()).set_retryable(true);
        let (head, body) = request.into_parts();
        let (head, body) = self.send(Request::from_parts(head, &body[..])).map_err(failed)?.into_parts();
        let body = body.into_with_config().limit(REPLY_BYTES_MAX).read_to_vec().map_err(failed)?;
        Ok(Response::from_parts(head, body.into()))
    }
}

pub(crate) fn text_of(response: Response<Body>) -> Result<String, ureq::Error> {
    response.into_body().into_with_config().limit(REPLY_BYTES_MAX).lossy_utf8(true).read_to_string()
}

fn in_either_case(name: &str) -> Option<String> {
    variable(&name.to_lowercase()).or_else(|| variable(name))
}

/// The library's own choice among the variables would also send TLS to `HTTP_PROXY`, which AWS's tools do not.
fn proxy(url: &str) -> Option<Proxy> {
    Proxy::new(url).ok().filter(|proxy| matches!(proxy.protocol(), ProxyProtocol::Http | ProxyProtocol::Https))
}

/// An exception stands for its subdomains too, of which the name of a bucket is one. As for AWS's tools, it may have a
/// port, which the library's own list does not allow. As for curl, it may be a range of addresses, which covers only a
/// host that is given as an address.
pub(crate) fn uses_proxy(uri: &Uri, exceptions: &str) -> bool {
    let host = uri.host().unwrap_or_default().to_lowercase();
    let names = [format!(".{}", host.trim_matches(['[', ']'])), format!(".{host}:{}", uri.port_u16().unwrap_or(443))];
    let address: Option<IpAddr> = host.trim_matches(['[', ']']).parse().ok();
    let applies = |exception: &str| {
        if let Some((network, bits)) = exception.split_once('/') {
            let range = || IpNet::new(network.trim_matches(['[', ']']).parse().ok()?, bits.parse().ok()?).ok();
            return range().zip(address).is_some_and(|(range, address)| range.contains(&address));
        }
        let suffix = format!(".{}", exception.trim_start_matches(['*', '.']).to_lowercase());
        exception == "*" || suffix != "." && names.iter().any(|name| name.ends_with(&suffix))
    };
    uri.scheme_str() == Some("https") && !exceptions.split(',').map(str::trim).any(applies)
}

fn agent(config: Config, tls: &TlsConnector) -> Agent {
    let connector = ().chain(ConnectProxyConnector::default()).chain(TcpConnector::default()).chain(tls.clone());
    Agent::with_parts(config, connector, DefaultResolver::default())
}

fn config(proxy: Option<Proxy>) -> Config {
    Agent::config_builder()
        .proxy(proxy)
        .max_redirects(0)
        .http_status_as_error(false)
        .user_agent(concat!("raftkv/", env!("CARGO_PKG_VERSION")))
        .max_idle_connections(CONNECTIONS_MAX)
        .max_idle_connections_per_host(CONNECTIONS_MAX)
        .timeout_resolve(Some(SILENCE_MAX))
        .timeout_connect(Some(SILENCE_MAX))
        .timeout_per_read(Some(SILENCE_MAX))
        .timeout_per_write(Some(SILENCE_MAX))
        .build()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_exception_from_the_proxy_covers_its_subdomains_and_only_its_port() {
        let uri = Uri::from_static("https://bucket.store.test:9000/name");
        for exceptions in ["*", "store.test", ".store.test", "*.test", "other, Bucket.Store.test", "store.test:9000"] {
            assert!(!uses_proxy(&uri, exceptions), "{exceptions}");
        }
        for exceptions in ["", ",", "ore.test", "bucket", "store.test:443"] {
            assert!(uses_proxy(&uri, exceptions), "{exceptions}");
        }
    }

    #[test]
    fn an_exception_from_the_proxy_may_be_a_range_of_addresses() {
        for (url, covering, others) in [
            (
                "https://10.17.2.3:9000/b",
                &["10.0.0.0/8", "a, 10.31.9.9/12", "10.17.2.3/32", "0.0.0.0/0"][..],
                &["10.0.0.0/12", "10.17.2.2/32", "10.17.2.3/33", "10.17.2.3/", "10.17.2.3/-1", "10/8", "::/0"][..],
            ),
            ("https://[fd00::1]/b", &["fc00::/7", "[fd00::]/64", "fd00::1/128", "::/0"], &["fc00::/8", "0.0.0.0/0"]),
            ("https://localhost/b", &[], &["127.0.0.0/8", "0.0.0.0/0"]),
        ] {
            let uri = Uri::from_static(url);
            covering.iter().for_each(|range| assert!(!uses_proxy(&uri, range), "{range}"));
            others.iter().for_each(|range| assert!(uses_proxy(&uri, range), "{range}"));
        }
    }
}
