//! Parses Kafka's `sasl.oauthbearer.*` settings.

use std::path::PathBuf;

use super::{KeySet, RefreshIntervals, TokenRules, TokenVerifier};

const URL: &str = "sasl.oauthbearer.jwks.endpoint.url";
const ISSUER: &str = "sasl.oauthbearer.expected.issuer";
const AUDIENCE: &str = "sasl.oauthbearer.expected.audience";
const ANY_ISSUER: &str = "sasl.oauthbearer.allow.unverified.issuer";
const ANY_AUDIENCE: &str = "sasl.oauthbearer.allow.unverified.audience";
const SUBJECT: &str = "sasl.oauthbearer.sub.claim.name";
const SKEW: &str = "sasl.oauthbearer.clock.skew.seconds";
const REFRESH: &str = "sasl.oauthbearer.jwks.endpoint.refresh.ms";
const RETRY: &str = "sasl.oauthbearer.jwks.endpoint.retry.backoff.ms";
const MAX_RETRY_DELAY: &str = "sasl.oauthbearer.jwks.endpoint.retry.backoff.max.ms";

/// A completely configured token issuer. The expected issuer and audience are required unless they
/// are explicitly waived, because tokens meant for other services would otherwise be accepted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IssuerSettings {
    /// The location of the issuer's keys.
    pub keys: KeySetSource,
    /// The intervals at which they are reloaded.
    pub intervals: RefreshIntervals,
    rules: TokenRules,
}

/// The location of a key set (JWKS).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeySetSource {
    /// A local file.
    File(PathBuf),
    /// An `https://` or `http://` URL.
    Url(String),
}

/// A token setting that is invalid or missing.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{name}: {reason}")]
pub struct IssuerSettingError {
    /// The setting's name.
    pub name: &'static str,
    /// What is wrong, and how to fix it.
    pub reason: String,
}

impl IssuerSettings {
    /// Parses the settings that `value_of` returns by name. Returns `None` if no issuer is
    /// configured.
    ///
    /// # Errors
    /// All settings that are invalid or missing.
    pub fn parse<'a>(
        value_of: impl Fn(&str) -> Option<&'a str>,
    ) -> Result<Option<Self>, Vec<IssuerSettingError>> {
        let mut reader = Reader {
            value_of: &value_of,
            errors: Vec::new(),
        };
        let settings = reader.issuer();
        match reader.errors.is_empty() {
            true => Ok(settings),
            false => Err(reader.errors),
        }
    }

    /// Returns a verifier that applies these settings with the issuer's current keys.
    #[must_use]
    pub fn verifier(&self, keys: KeySet) -> TokenVerifier {
        let rules = self.rules.clone();
        TokenVerifier { rules, keys }
    }

    /// Returns the claims whose check is waived.
    pub fn unverified_claims(&self) -> impl Iterator<Item = &'static str> {
        let issuer = self.rules.issuer.is_empty().then_some("iss");
        issuer
            .into_iter()
            .chain(self.rules.audiences.is_empty().then_some("aud"))
    }
}

impl KeySetSource {
    /// Parses a URL. The error does not repeat it, because it may contain credentials.
    fn parse(url: &str) -> Result<Self, &'static str> {
        const SCHEMES: &str = "the URL must begin with https://, http:// or file:///";
        if url.starts_with(['"', '\'']) {
            return Err("the URL begins with a quotation mark; remove the quotes");
        }
        let (scheme, rest) = url.split_once(':').ok_or(SCHEMES)?;
        match (
            scheme.to_ascii_lowercase().as_str(),
            rest.strip_prefix("//"),
        ) {
            ("file", path) => {
                let path = path.map_or(rest, |it| it.strip_prefix("localhost").unwrap_or(it));
                match path.starts_with('/') {
                    true => Ok(Self::File(percent_decoded(path).into())),
                    false => Err("a file URL needs an absolute path, as in file:///etc/keys.json"),
                }
            }
            ("http" | "https", Some(rest)) => {
                check_authority(rest.split(['/', '?', '#']).next().unwrap_or(rest))?;
                match url.bytes().all(|byte| byte.is_ascii_graphic()) {
                    true => Ok(Self::Url(url.to_owned())),
                    false => {
                        Err("spaces and non-ASCII characters in a URL must be percent-encoded")
                    }
                }
            }
            _ => Err(SCHEMES),
        }
    }
}

fn check_authority(authority: &str) -> Result<(), &'static str> {
    let address = authority.rsplit('@').next().unwrap_or(authority);
    let (host, port) = match address.rsplit_once(':') {
        Some((host, port)) if !address.ends_with(']') => (host, Some(port)),
        _ => (address, None),
    };
    if host.is_empty() {
        return Err("the URL has no host");
    }
    match port.map(str::parse::<u16>) {
        None | Some(Ok(1..)) => Ok(()),
        Some(_) => Err("the port must be a number from 1 to 65535"),
    }
}

/// Replaces `%20` and similar escapes. Other percent signs are kept.
fn percent_decoded(text: &str) -> String {
    let mut parts = text.split('%');
    let mut bytes = parts.next().unwrap_or_default().as_bytes().to_vec();
    for part in parts {
        let digits = part.get(..2).filter(|it| !it.starts_with('+'));
        match digits.and_then(|it| u8::from_str_radix(it, 16).ok()) {
            Some(byte) => bytes.extend([&[byte], &part.as_bytes()[2..]].concat()),
            None => bytes.extend([b"%", part.as_bytes()].concat()),
        }
    }
    String::from_utf8(bytes).unwrap_or_else(|_| text.to_owned())
}

/// Reads settings and collects their errors.
struct Reader<'r, 'a> {
    value_of: &'r dyn Fn(&str) -> Option<&'a str>,
    errors: Vec<IssuerSettingError>,
}

impl<'a> Reader<'_, 'a> {
    fn issuer(&mut self) -> Option<IssuerSettings> {
        let issuer = self.text(ISSUER).unwrap_or_default();
        let audiences = self.text(AUDIENCE).unwrap_or_default().split(',');
        let audiences = audiences.map(str::trim).filter(|it| !it.is_empty());
        let audiences: Vec<String> = audiences.map(str::to_owned).collect();
        let Some(url) = self.text(URL) else {
            if !issuer.is_empty() || !audiences.is_empty() {
                self.fail(
                    URL,
                    format!("it must be set if {ISSUER} or {AUDIENCE} is set"),
                );
            }
            return None;
        };
        let keys = KeySetSource::parse(url);
        let keys = keys.map_err(|reason| self.fail(URL, reason.to_owned()));
        for (name, is_set, waiver) in [
            (ISSUER, !issuer.is_empty(), ANY_ISSUER),
            (AUDIENCE, !audiences.is_empty(), ANY_AUDIENCE),
        ] {
            if !self.flag(waiver) && !is_set {
                let reason = format!(
                    "it must be set together with {URL}, so that tokens for other services are rejected; to accept them, set \
                     {waiver}=true"
                );
                self.fail(name, reason);
            }
        }
        let skew_ms = self.number(SKEW, 30).saturating_mul(1_000);
        let rules = TokenRules {
            issuer: issuer.to_owned(),
            audiences,
            subject_claim: self.text(SUBJECT).unwrap_or("sub").to_owned(),
            clock_skew_ms: i64::try_from(skew_ms).unwrap_or(i64::MAX),
        };
        let intervals = RefreshIntervals {
            refresh_ms: self.number(REFRESH, 3_600_000),
            retry_ms: self.number(RETRY, 100),
            max_retry_ms: self.number(MAX_RETRY_DELAY, 10_000),
        };
        Some(IssuerSettings {
            keys: keys.ok()?,
            intervals,
            rules,
        })
    }

    fn flag(&mut self, name: &'static str) -> bool {
        let text = self.text(name).unwrap_or("false");
        text.to_ascii_lowercase().parse().unwrap_or_else(|_| {
            self.fail(name, format!("expected true or false, found `{text}`"));
            false
        })
    }

    fn number(&mut self, name: &'static str, default: u64) -> u64 {
        let Some(text) = self.text(name) else {
            return default;
        };
        text.parse().unwrap_or_else(|_| {
            self.fail(
                name,
                format!("expected a non-negative integer, found `{text}`"),
            );
            default
        })
    }

    fn fail(&mut self, name: &'static str, reason: String) {
        self.errors.push(IssuerSettingError { name, reason });
    }

    /// Returns a setting's value, or `None` if it is absent or blank.
    fn text(&self, name: &str) -> Option<&'a str> {
        (self.value_of)(name)
            .map(str::trim)
            .filter(|it| !it.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const COMPLETE: [(&str, &str); 3] = [
        (URL, "file:///keys.json"),
        (ISSUER, "https://issuer.example"),
        (AUDIENCE, "kafka, other"),
    ];

    /// Parses the complete settings with some of them replaced. Errors are reduced to their names.
    fn parse(changes: &[(&str, &str)]) -> Result<Option<IssuerSettings>, Vec<&'static str>> {
        let parsed = IssuerSettings::parse(|name| {
            let mut settings = changes.iter().chain(&COMPLETE);
            settings.find(|it| it.0 == name).map(|it| it.1)
        });
        parsed.map_err(|errors| errors.iter().map(|error| error.name).collect())
    }

    #[test]
    fn an_issuer_is_configured_completely_or_not_at_all() {
        let settings = parse(&[]).unwrap().unwrap();
        assert_eq!(settings.rules.audiences, ["kafka", "other"]);
        assert_eq!(settings.rules.subject_claim, "sub");
        assert_eq!(settings.intervals.refresh_ms, 3_600_000);
        assert_eq!(settings.unverified_claims().count(), 0);
        assert_eq!(IssuerSettings::parse(|_| None), Ok(None));
        for (name, _) in COMPLETE {
            assert_eq!(parse(&[(name, " ")]), Err(vec![name]));
        }
        assert_eq!(parse(&[(AUDIENCE, " , ")]), Err(vec![AUDIENCE]));
    }

    #[test]
    fn a_waiver_applies_only_to_its_own_missing_setting() {
        let unverified = |changes: &[(&str, &str)]| {
            parse(changes).map(|it| it.unwrap().unverified_claims().collect::<Vec<_>>())
        };
        assert_eq!(
            unverified(&[(AUDIENCE, ""), (ANY_AUDIENCE, "TRUE")]),
            Ok(vec!["aud"])
        );
        assert_eq!(
            unverified(&[(ISSUER, ""), (ANY_ISSUER, "true")]),
            Ok(vec!["iss"])
        );
        assert_eq!(unverified(&[(ANY_AUDIENCE, "true")]), Ok(vec![]));
        assert_eq!(
            unverified(&[(ISSUER, ""), (ANY_AUDIENCE, "true")]),
            Err(vec![ISSUER])
        );
    }

    #[test]
    fn all_errors_are_reported_at_once() {
        let invalid = [
            (URL, "ftp://host"),
            (ANY_ISSUER, "yes"),
            (SKEW, "-1"),
            (RETRY, "1s"),
        ];
        assert_eq!(parse(&invalid), Err(invalid.map(|it| it.0).to_vec()));
    }

    #[test]
    fn urls_are_checked() {
        for (url, path) in [
            ("file:///a/keys", "/a/keys"),
            ("FILE:/a/keys", "/a/keys"),
            ("file://localhost/a%20b/100%", "/a b/100%"),
        ] {
            assert_eq!(
                KeySetSource::parse(url),
                Ok(KeySetSource::File(path.into()))
            );
        }
        for url in ["HTTPS://host", "http://a:b@host:1/k?x=:", "http://[::1]/k"] {
            assert_eq!(
                KeySetSource::parse(url),
                Ok(KeySetSource::Url(url.to_owned()))
            );
        }
        for url in [
            "/keys",
            "host:443/keys",
            "file://keys",
            "file:keys",
            "https:///keys",
            "https://host:70000/",
            "https://host/a b",
            "\"https://host\"",
            "https:host",
        ] {
            assert!(KeySetSource::parse(url).is_err(), "{url}");
        }
    }

    #[test]
    fn no_url_causes_a_panic_or_a_relative_path() {
        let parts = [
            "file:",
            "http:",
            "/",
            "//",
            "%",
            "2",
            "f",
            "\u{e9}",
            ":",
            "@",
            "[",
            "]",
            "localhost",
        ];
        let mut random = fastrand::Rng::with_seed(39);
        for _ in 0..20_000 {
            let url: String = (0..random.usize(..8))
                .map(|_| parts[random.usize(..parts.len())])
                .collect();
            if let Ok(KeySetSource::File(path)) = KeySetSource::parse(&url) {
                assert!(path.is_absolute(), "{url}");
            }
        }
    }
}
