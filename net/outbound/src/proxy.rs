//! Chooses the proxy for a URL from the conventional environment variables.

use std::net::IpAddr;

use millrace_security::rules::Host;
use ureq::{Proxy, ProxyProtocol};

use super::RequestError;
use super::url::Url;

/// The variables for each scheme, in order of precedence.
const HTTPS_PROXY_VARIABLES: [&str; 4] = ["https_proxy", "HTTPS_PROXY", "all_proxy", "ALL_PROXY"];
const HTTP_PROXY_VARIABLES: [&str; 4] = ["http_proxy", "HTTP_PROXY", "all_proxy", "ALL_PROXY"];
const NO_PROXY_VARIABLES: [&str; 2] = ["no_proxy", "NO_PROXY"];

/// Returns the proxy for a URL, or `None` for a direct connection.
pub(super) fn choose(
    url: &Url,
    environment: &dyn Fn(&str) -> Option<String>,
) -> Result<Option<Proxy>, RequestError> {
    let variable = |name: &'static str| {
        let value = environment(name)?;
        let value = value.trim().trim_matches(['"', '\'']);
        (!value.is_empty()).then(|| (name, value.to_owned()))
    };
    let is_listed = |(_, list): (_, String)| list.split([',', ' ']).any(|entry| covers(entry, url));
    if is_loopback(url.host())
        || NO_PROXY_VARIABLES
            .into_iter()
            .filter_map(variable)
            .any(is_listed)
    {
        return Ok(None);
    }
    let names = match url.is_https() {
        true => HTTPS_PROXY_VARIABLES,
        false => HTTP_PROXY_VARIABLES,
    };
    let Some((name, value)) = names.into_iter().find_map(variable) else {
        return Ok(None);
    };
    let is_supported =
        |proxy: &Proxy| matches!(proxy.protocol(), ProxyProtocol::Http | ProxyProtocol::Https);
    let proxy = Proxy::new(&value).ok().filter(is_supported);
    proxy.map(Some).ok_or(RequestError::Proxy(name))
}

/// A proxy would connect to its own loopback interface.
fn is_loopback(host: &str) -> bool {
    match host.parse::<IpAddr>() {
        Ok(ip) => ip.to_canonical().is_loopback(),
        Err(_) => is_in_domain(host, "localhost"),
    }
}

/// Returns whether an entry of `NO_PROXY` applies to a URL.
fn covers(entry: &str, url: &Url) -> bool {
    let entry = entry.to_ascii_lowercase();
    let pattern = match entry.rsplit_once(':') {
        // The colons of an IPv6 address without brackets do not introduce a port.
        Some((host, port)) if host.ends_with(']') || !host.contains(':') => {
            if port.parse() != Ok(url.port()) {
                return false;
            }
            host
        }
        _ => &entry,
    };
    let pattern = pattern.trim_matches(['[', ']']);
    match url.host().parse::<IpAddr>() {
        Ok(ip) => Host::parse(pattern).is_ok_and(|range| range.contains(ip)),
        Err(_) => {
            pattern == "*" || is_in_domain(url.host(), pattern.trim_start_matches(['*', '.']))
        }
    }
}

fn is_in_domain(host: &str, domain: &str) -> bool {
    let domain = domain.trim_end_matches('.');
    let before = host.trim_end_matches('.').strip_suffix(domain);
    !domain.is_empty() && before.is_some_and(|it| it.is_empty() || it.ends_with('.'))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the host of the chosen proxy.
    fn proxy_host(url: &str, variables: &[(&str, &str)]) -> Result<Option<String>, RequestError> {
        let environment = |name: &str| {
            let found = variables.iter().find(|it| it.0 == name);
            found.map(|it| it.1.to_owned())
        };
        let proxy = choose(&Url::parse(url).unwrap(), &environment)?;
        Ok(proxy.map(|proxy| proxy.host().to_owned()))
    }

    #[test]
    fn the_scheme_selects_the_variable() {
        let secure = ("HTTPS_PROXY", "http://secure:3128");
        let all = [
            secure,
            ("http_proxy", "\"plain:3128\" "),
            ("ALL_PROXY", "any:1"),
        ];
        let host = |url, variables: &[(&str, &str)]| proxy_host(url, variables).unwrap();
        assert_eq!(host("https://a.test", &all).unwrap(), "secure");
        assert_eq!(host("http://a.test", &all).unwrap(), "plain");
        assert_eq!(host("https://a.test", &all[1..]).unwrap(), "any");
        assert_eq!(host("http://a.test", &[secure, ("HTTP_PROXY", "")]), None);
        for url in ["https://localhost", "http://127.0.0.2:1", "https://[::1]"] {
            assert_eq!(host(url, &all), None, "{url}");
        }
    }

    #[test]
    fn an_unusable_proxy_is_an_error_without_its_password() {
        for value in ["socks5://user:secret@proxy", "http://user:secret@a b"] {
            let error = proxy_host("https://a.test", &[("https_proxy", value)]).unwrap_err();
            assert!(matches!(error, RequestError::Proxy("https_proxy")));
        }
    }

    #[test]
    fn no_proxy_accepts_domains_addresses_ranges_and_ports() {
        for (url, list, is_direct) in [
            ("https://a.test", "*", true),
            ("https://10.0.0.1", "*", true),
            ("https://A.test", "other, a.TEST", true),
            ("https://b.a.test", "a.test", true),
            ("https://b.a.test", ".a.test", true),
            ("https://b.a.test.", "*.a.test", true),
            ("https://ba.test", "a.test", false),
            ("https://a.test", ",.,", false),
            ("https://a.test", "a.test:443", true),
            ("https://a.test", "a.test:8443", false),
            ("https://10.1.2.3", "10.0.0.0/8", true),
            ("https://11.1.2.3", "10.0.0.0/8,2.3", false),
            ("https://[fd00::1]", "fd00::1", true),
            ("https://[fd00::1]", "[fd00::1]", true),
            ("https://[fd00::1]:1", "[fd00::1]:1", true),
            ("https://[fd00::1]", "fd00::/8", true),
        ] {
            let proxy = proxy_host(url, &[("HTTPS_PROXY", "proxy:1"), ("NO_PROXY", list)]);
            assert_eq!(proxy.unwrap().is_none(), is_direct, "{url} with {list}");
        }
    }

    #[test]
    fn no_entry_causes_a_panic_or_covers_an_unrelated_host() {
        let parts = [":", ".", "[", "]", "/", "a", "443", "::", "\u{e9}", "test"];
        let url = Url::parse("https://issuer.example").unwrap();
        let mut random = fastrand::Rng::with_seed(39);
        for _ in 0..20_000 {
            let entry: String = (0..random.usize(..6))
                .map(|_| parts[random.usize(..parts.len())])
                .collect();
            assert!(!covers(&entry, &url), "{entry}");
        }
    }
}
