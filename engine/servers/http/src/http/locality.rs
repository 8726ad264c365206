//! Decides whether a client is on the broker's own machine.
//!
//! A loopback connection does not prove that. It may come from a proxy, or from a browser that runs
//! a foreign page whose name resolves to this machine (DNS rebinding).

use std::net::IpAddr;

use millrace_net::http::HttpRequest;

/// Headers added by proxies, in addition to those that begin with [`FORWARDED_PREFIX`].
const FORWARDED: [&str; 8] = [
    "forwarded",
    "via",
    "x-real-ip",
    "x-client-ip",
    "true-client-ip",
    "cf-connecting-ip",
    "x-envoy-external-address",
    "x-original-forwarded-for",
];

const FORWARDED_PREFIX: &str = "x-forwarded-";

/// Returns whether the client connects from loopback, and no header shows a proxy.
pub(super) fn is_direct_loopback(request: &HttpRequest) -> bool {
    let is_proxy_header =
        |name: &str| name.starts_with(FORWARDED_PREFIX) || FORWARDED.contains(&name);
    request
        .client_address
        .is_some_and(|from| from.is_loopback())
        && !request.header_names().any(is_proxy_header)
}

/// Returns whether the client connects directly from loopback and has also addressed the broker as the local machine. A
/// name in `console.hosts` does not count, because it is usually that of a proxy.
pub(super) fn is_local(request: &HttpRequest) -> bool {
    is_direct_loopback(request) && is_local_host(host(request))
}

/// Returns the `Host` header without its port.
pub(super) fn host(request: &HttpRequest) -> &str {
    without_port(request.header("host").unwrap_or_default())
}

/// Strips the port from a host.
pub(super) fn without_port(host: &str) -> &str {
    match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|digit| digit.is_ascii_digit()) => name,
        _ => host,
    }
}

/// Returns whether a host is `localhost` or an IP address, which DNS cannot redirect.
pub(super) fn is_address(host: &str) -> bool {
    host.eq_ignore_ascii_case("localhost") || address(host).is_some()
}

fn is_local_host(host: &str) -> bool {
    // A connection to the unspecified address reaches the client's own machine.
    let is_local = |address: IpAddr| address.is_loopback() || address.is_unspecified();
    host.eq_ignore_ascii_case("localhost") || address(host).is_some_and(is_local)
}

fn address(host: &str) -> Option<IpAddr> {
    let address = host.trim_start_matches('[').trim_end_matches(']');
    address.parse().ok().map(|it: IpAddr| it.to_canonical())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_are_classified_with_or_without_a_port() {
        for (host, is_known, is_local) in [
            ("127.0.0.1:9645", true, true),
            ("0.0.0.0:9645", true, true),
            ("[::1]:9645", true, true),
            ("[::ffff:127.0.0.1]", true, true),
            ("LOCALHOST", true, true),
            ("localhost:1", true, true),
            ("[fe80::1]", true, false),
            ("203.0.113.7:443", true, false),
            ("localhost.example.com", false, false),
            ("127.0.0.1.example.com:9645", false, false),
            ("", false, false),
        ] {
            let name = without_port(host);
            assert_eq!(
                (is_address(name), is_local_host(name)),
                (is_known, is_local),
                "{host}"
            );
        }
    }
}
