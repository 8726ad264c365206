//! Absolute HTTP and HTTPS URLs, and the targets of redirects.

use std::fmt;

use ureq::http::Uri;

use super::{RequestError, redacted};

/// An `http://` or `https://` URL with a host and a valid port. It is displayed without credentials.
#[derive(Clone)]
pub(super) struct Url {
    uri: Uri,
    /// In lower case, and without the brackets of an IPv6 address.
    host: String,
    port: u16,
}

impl Url {
    pub(super) fn parse(text: &str) -> Result<Self, RequestError> {
        Self::try_parse(text).ok_or_else(|| RequestError::Url(redacted(text)))
    }

    pub(super) fn try_parse(text: &str) -> Option<Self> {
        let uri: Uri = text.parse().ok()?;
        let default_port = match uri.scheme_str()? {
            "https" => 443,
            "http" => 80,
            _ => return None,
        };
        let host = uri.host().filter(|host| !host.is_empty())?;
        // `Uri` treats an invalid port like an absent one.
        let port = match uri.authority()?.as_str().ends_with(host) {
            true => uri.port_u16().unwrap_or(default_port),
            false => uri.port_u16()?,
        };
        let host = host.trim_matches(['[', ']']).to_ascii_lowercase();
        Some(Self { uri, host, port })
    }

    /// Resolves a `Location` header against this URL (RFC 3986, 5.2). Dot segments are left to the
    /// server.
    pub(super) fn join(&self, location: &str) -> Result<Self, RequestError> {
        let scheme = self.uri.scheme_str().unwrap_or_default();
        let authority = self.uri.authority().map_or("", |it| it.as_str());
        let path = self.uri.path();
        let first_segment = location.split(['/', '?', '#']).next().unwrap_or_default();
        Self::parse(&match location.as_bytes() {
            _ if first_segment.contains(':') => location.to_owned(),
            [b'/', b'/', ..] => format!("{scheme}:{location}"),
            [b'/', ..] => format!("{scheme}://{authority}{location}"),
            [] | [b'?' | b'#', ..] => format!("{scheme}://{authority}{path}{location}"),
            _ => {
                let directory = path.rsplit_once('/').map_or("", |(directory, _)| directory);
                format!("{scheme}://{authority}{directory}/{location}")
            }
        })
    }

    pub(super) fn uri(&self) -> &Uri {
        &self.uri
    }

    pub(super) fn is_https(&self) -> bool {
        self.uri.scheme_str() == Some("https")
    }

    pub(super) fn host(&self) -> &str {
        &self.host
    }

    pub(super) fn port(&self) -> u16 {
        self.port
    }

    /// Returns whether `next` is the same server, or the HTTPS port of the same host.
    pub(super) fn shares_credentials_with(&self, next: &Self) -> bool {
        let is_upgrade = !self.is_https() && next.is_https();
        self.host == next.host && (self.port == next.port || is_upgrade)
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&redacted(&self.uri.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn locations_are_resolved_against_the_url() {
        let url = Url::parse("HTTPS://host:8443/a/b?q").unwrap();
        for (location, joined) in [
            ("http://other/c", "http://other/c"),
            ("//other/c", "https://other/c"),
            ("/c?to=http://x", "https://host:8443/c?to=http://x"),
            ("c", "https://host:8443/a/c"),
            ("?r", "https://host:8443/a/b?r"),
        ] {
            assert_eq!(url.join(location).unwrap().uri.to_string(), joined);
        }
        for location in [
            "file:///keys",
            "ftp://host/",
            "https://host:70000/",
            "https://",
            "/a b",
        ] {
            assert!(url.join(location).is_err(), "{location}");
        }
    }

    #[test]
    fn credentials_are_not_displayed() {
        let url = Url::parse("https://user:secret@[::1]:8443/keys?key=secret").unwrap();
        assert_eq!((url.host(), url.port()), ("::1", 8443));
        assert_eq!(url.to_string(), "https://[::1]:8443/keys");
        assert_eq!(redacted("http://user:se/cret@host"), "http://host");
        assert_eq!(redacted("http://host/a@b"), "http://host/a@b");
    }

    #[test]
    fn no_location_causes_a_panic_and_paths_stay_on_the_host() {
        let parts = [
            "/", "//", ":", "@", "?", "#", "[", "]", "a", "1", "..", "\u{e9}", "https:", "%",
        ];
        let url = Url::parse("https://host/a/b").unwrap();
        let mut random = fastrand::Rng::with_seed(39);
        for _ in 0..20_000 {
            let location: String = (0..random.usize(..7))
                .map(|_| parts[random.usize(..parts.len())])
                .collect();
            if let Ok(next) = url.join(&location) {
                let is_path = !location.starts_with("//") && !location.starts_with("https:");
                assert!(
                    next.is_https() && (!is_path || next.host() == "host"),
                    "{location}"
                );
            }
        }
    }
}
