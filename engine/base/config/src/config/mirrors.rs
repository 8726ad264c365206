//! The sources of mirrors, and the Kafka client files that describe them.
//!
//! The files have the settings of the Java client or of librdkafka. Errors never quote a value that
//! may be a secret.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use millrace_model::Secret;
use millrace_net::tls::{ClientTls, KeySource, Password, TrustSource};
use millrace_security::sasl::{ClientCredentials, Mechanism};

use super::value::{Expected, Setting, is_none};
use super::{file, jaas, properties};

/// Maximum length of a source's name.
const MAX_NAME_LEN: usize = 64;

/// The value of `mirror.sources`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MirrorSources(BTreeMap<String, PathBuf>);

impl MirrorSources {
    /// Returns the client file of a source.
    #[must_use]
    pub fn file(&self, name: &str) -> Option<&Path> {
        self.0.get(name).map(PathBuf::as_path)
    }
}

impl Setting for MirrorSources {
    fn parse(text: &str) -> Result<Self, Expected> {
        const EXPECTED: &str = "none, or a comma-separated list of NAME=FILE with different names of \
            up to 64 letters, digits, `-`, `_` and `.`";
        let is_allowed = |it: char| it.is_ascii_alphanumeric() || "-_.".contains(it);
        let mut sources = BTreeMap::new();
        let entries = text.split(',').filter(|it| !it.trim().is_empty());
        for entry in entries.filter(|_| !is_none(text)) {
            let (name, path) = entry.split_once('=').ok_or(EXPECTED)?;
            let (name, path) = (name.trim(), path.trim());
            let is_valid = (1..=MAX_NAME_LEN).contains(&name.len()) && name.chars().all(is_allowed);
            if !is_valid || path.is_empty() || sources.insert(name.into(), path.into()).is_some() {
                return Err(EXPECTED.into());
            }
        }
        Ok(Self(sources))
    }

    fn text(&self) -> String {
        let entries = self.0.iter();
        let entries = entries.map(|(name, path)| format!("{name}={}", path.display()));
        match self.0.is_empty() {
            true => "none".to_owned(),
            false => Vec::from_iter(entries).join(","),
        }
    }
}

/// How to connect to a Kafka cluster.
#[derive(Clone, Debug)]
pub struct ClientSettings {
    /// The hosts and ports of `bootstrap.servers`. There is at least one.
    pub bootstrap: Vec<(String, u16)>,
    /// `client.id`.
    pub client_id: String,
    /// The TLS configuration, if the protocol has TLS.
    pub tls: Option<ClientTls>,
    /// The credentials, if the protocol has SASL.
    pub login: Option<SourceLogin>,
    /// The names of the file's settings that have no effect.
    pub unused: Vec<String>,
}

/// How to log in with SASL.
#[derive(Clone, Debug)]
pub enum SourceLogin {
    /// PLAIN or SCRAM.
    Password(ClientCredentials),
    /// OAUTHBEARER.
    Token(TokenSettings),
}

/// The settings of OAUTHBEARER.
#[derive(Clone, Debug)]
pub struct TokenSettings {
    /// Where the tokens come from.
    pub source: TokenSource,
    /// The names and values of the SASL extensions (KIP-342).
    pub extensions: Vec<(String, String)>,
}

/// Where OAuth tokens come from (KIP-768).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TokenSource {
    /// A file in which another program keeps a current token.
    File(PathBuf),
    /// A provider that takes the client credentials grant.
    Endpoint {
        /// The URL of its token endpoint.
        url: String,
        /// The client's ID.
        client_id: Password,
        /// The client's secret.
        client_secret: Password,
        /// The scope to request.
        scope: Option<Password>,
    },
}

impl ClientSettings {
    /// Reads a client file and the key stores that it names.
    ///
    /// # Errors
    /// A message that names the file and the cause.
    pub fn load(path: &Path) -> Result<Self, String> {
        let text = file::read(path).map_err(|error| error.to_string())?;
        let entries = properties::parse(&file::normalize_line_endings(&text)).into_iter();
        let file = ClientFile {
            entries: entries.collect(),
            directory: path.parent().unwrap_or(path),
        };
        let settings = file.settings();
        settings.map_err(|reason| format!("{}: {reason}", path.display()))
    }
}

/// The first words of the settings of Kafka clients.
const SETTING_PREFIXES: &str = "acks allow api auto basic batch bootstrap broker buffer client compression connections default delivery enable fetch group heartbeat isolation key linger max message metadata partition receive reconnect request retries retry sasl schema security send session socket ssl transaction transactional value";

/// The settings of a file that have not been used yet.
struct ClientFile<'a> {
    entries: BTreeMap<String, String>,
    directory: &'a Path,
}

impl ClientFile<'_> {
    fn settings(mut self) -> Result<ClientSettings, String> {
        let protocol = self.take("security.protocol").unwrap_or_default();
        let (has_sasl, has_tls) = match protocol.to_ascii_uppercase().as_str() {
            "" | "PLAINTEXT" => (false, false),
            "SSL" => (false, true),
            "SASL_PLAINTEXT" => (true, false),
            "SASL_SSL" => (true, true),
            _ => Err("security.protocol must be PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL")?,
        };
        Ok(ClientSettings {
            bootstrap: self.bootstrap()?,
            client_id: self.take("client.id").unwrap_or("millrace-mirror".into()),
            tls: has_tls.then(|| self.tls()).transpose()?,
            login: has_sasl.then(|| self.login()).transpose()?,
            unused: self.unused(),
        })
    }

    /// Names the remaining settings. A line of a password that lacks its backslash also looks like
    /// a setting, so unfamiliar names are only counted.
    fn unused(self) -> Vec<String> {
        let is_familiar = |name: &String| {
            let first = name.split(['.', '_']).next().unwrap_or_default();
            let is_allowed = |it: u8| it.is_ascii_alphanumeric() || b"._".contains(&it);
            name.bytes().all(is_allowed)
                && SETTING_PREFIXES
                    .split(' ')
                    .any(|it| it.eq_ignore_ascii_case(first))
        };
        let (mut names, others): (Vec<_>, _) = self.entries.into_keys().partition(is_familiar);
        if !others.is_empty() {
            names.push(format!("{} with an unknown name", others.len()));
        }
        names
    }

    fn bootstrap(&mut self) -> Result<Vec<(String, u16)>, &'static str> {
        const EXPECTED: &str = "bootstrap.servers must be a comma-separated list of HOST:PORT";
        let servers = self.take("bootstrap.servers");
        let servers = servers.or_else(|| self.take("metadata.broker.list"));
        let servers = servers.unwrap_or_default();
        let parse = |server: &str| {
            let (host, port) = server.rsplit("://").next()?.rsplit_once(':')?;
            let host = host.trim_matches(['[', ']']);
            let is_host = !host.is_empty() && !host.contains(['@', '/']);
            Some((host.to_owned(), port.parse().ok()?)).filter(|_| is_host)
        };
        let servers = servers.split([',', ' ']).filter(|it| !it.is_empty());
        let servers: Option<Vec<_>> = servers.map(parse).collect();
        servers.filter(|it| !it.is_empty()).ok_or(EXPECTED)
    }

    fn tls(&mut self) -> Result<ClientTls, String> {
        // The content of a store determines its format.
        self.take("ssl.truststore.type");
        self.take("ssl.keystore.type");
        let password = self.password("ssl.truststore.password");
        // librdkafka's `probe` searches for the system's certificates, which are the default here.
        let is_probe = |it: &String| properties::unquoted(it.trim()) == "probe";
        self.entries
            .retain(|name, it| name != "ssl.ca.location" || !is_probe(it));
        let store = self.path("ssl.truststore.location");
        let trust = match store.or_else(|| self.path("ssl.ca.location")) {
            Some(path) if path.is_dir() => Some(TrustSource::InlinePem(read_ca_directory(&path)?)),
            Some(path) => Some(TrustSource::Store { path, password }),
            None => self
                .take("ssl.truststore.certificates")
                .or_else(|| self.take("ssl.ca.pem"))
                .map(TrustSource::InlinePem),
        };
        let key = self.key()?;
        let algorithm = self.entries.remove("ssl.endpoint.identification.algorithm");
        let algorithm = algorithm.map(|it| properties::unquoted(it.trim()).to_ascii_lowercase());
        let verifies_name = match algorithm.as_deref() {
            None | Some("https") => true,
            Some("" | "none") => false,
            Some(_) => Err("ssl.endpoint.identification.algorithm must be https or empty")?,
        };
        ClientTls::load(trust.as_ref(), key.as_ref(), verifies_name).map_err(|it| it.to_string())
    }

    fn key(&mut self) -> Result<Option<KeySource>, &'static str> {
        let key_password = self.password("ssl.key.password");
        if let Some(path) = self.path("ssl.keystore.location") {
            return Ok(Some(KeySource::Store {
                path,
                password: self.password("ssl.keystore.password"),
                key_password,
            }));
        }
        let files = (
            self.path("ssl.certificate.location"),
            self.path("ssl.key.location"),
        );
        let inline = (
            self.take("ssl.keystore.certificate.chain")
                .or_else(|| self.take("ssl.certificate.pem")),
            self.password("ssl.keystore.key")
                .or_else(|| self.password("ssl.key.pem")),
        );
        Ok(Some(match (files, inline) {
            ((None, None), (None, None)) => return Ok(None),
            ((Some(certificate), Some(key)), _) => KeySource::PemFiles {
                certificate,
                key,
                key_password,
            },
            (_, (Some(certificate), Some(key))) => KeySource::InlinePem {
                certificate,
                key,
                key_password,
            },
            _ => return Err("a client certificate needs both a certificate and a key"),
        }))
    }

    fn login(&mut self) -> Result<SourceLogin, String> {
        let name = self.take("sasl.mechanism");
        let name = name.or_else(|| self.take("sasl.mechanisms"));
        let name = name.unwrap_or_default().to_ascii_uppercase();
        let modules = self.take(jaas::INLINE).map(|it| jaas::parse_modules(&it));
        let modules = modules
            .transpose()
            .map_err(|reason| format!("{}: {reason}", jaas::INLINE))?;
        let module = modules.as_ref().and_then(|it| it.first());
        let scram = match Mechanism::from_name(&name) {
            Some(Mechanism::Plain) => None,
            Some(Mechanism::Scram(hash)) => Some(hash),
            _ if name == "OAUTHBEARER" => return self.token(module).map(SourceLogin::Token),
            _ if name == "AWS_MSK_IAM" => Err(
                "sasl.mechanism AWS_MSK_IAM is not supported; turn on SASL/SCRAM or TLS client authentication in the MSK cluster, beside IAM",
            )?,
            _ => Err("sasl.mechanism must be PLAIN, SCRAM-SHA-256, SCRAM-SHA-512 or OAUTHBEARER")?,
        };
        let (user, password) = match module {
            Some(module) => (
                module.option("username").cloned(),
                module.option("password").cloned(),
            ),
            None => {
                let (user, password) = (
                    self.password("sasl.username"),
                    self.password("sasl.password"),
                );
                // A password can begin and end with a quote, so only the user name shows the style.
                let is_quoted = |it: &Password| properties::unquoted(it.expose()) != it.expose();
                let unquote = |it: Password| Password::new(properties::unquoted(it.expose()));
                match user.as_ref().is_some_and(is_quoted) {
                    true => (user.map(unquote), password.map(unquote)),
                    false => (user, password),
                }
            }
        };
        let (user, password) = user.zip(password).ok_or(
            "SASL needs a username and a password in sasl.jaas.config, or sasl.username and sasl.password",
        )?;
        if jaas::is_placeholder(&password) {
            return Err("the password is a ${...} placeholder, which is not resolved".into());
        }
        Ok(SourceLogin::Password(ClientCredentials {
            scram,
            user: user.expose().to_owned(),
            password: Secret::from(password.expose().to_owned()),
        }))
    }

    fn token(&mut self, module: Option<&jaas::Module>) -> Result<TokenSettings, String> {
        // These select the only way of getting a token that there is here.
        self.take("sasl.login.callback.handler.class");
        self.take("sasl.oauthbearer.method");
        let url = self.take("sasl.oauthbearer.token.endpoint.url").ok_or(
            "OAUTHBEARER needs sasl.oauthbearer.token.endpoint.url, with the URL of a provider or a file: URL of a token; Java plugins and MSK's IAM are not supported",
        )?;
        let mut value = |names: &[&str], option| {
            let mut settings = names.iter().map(|it| format!("sasl.oauthbearer.{it}"));
            let value = settings
                .find_map(|name| self.take(&name))
                .map(Password::new);
            value.or_else(|| module?.option(option).cloned())
        };
        let source = match url.strip_prefix("file:") {
            Some(path) => TokenSource::File(path.strip_prefix("//").unwrap_or(path).into()),
            None => {
                let id = value(&["client.credentials.client.id", "client.id"], "clientId");
                let secret = value(
                    &["client.credentials.client.secret", "client.secret"],
                    "clientSecret",
                );
                let (client_id, client_secret) = id.zip(secret).ok_or(
                    "OAUTHBEARER needs clientId and clientSecret in sasl.jaas.config, or sasl.oauthbearer.client.id and sasl.oauthbearer.client.secret",
                )?;
                if jaas::is_placeholder(&client_secret) {
                    return Err(
                        "the client secret is a ${...} placeholder, which is not resolved".into(),
                    );
                }
                TokenSource::Endpoint {
                    url,
                    client_id,
                    client_secret,
                    scope: value(&["scope"], "scope"),
                }
            }
        };
        let listed = self.take("sasl.oauthbearer.extensions").unwrap_or_default();
        let listed = listed.split(',').filter(|it| !it.trim().is_empty());
        let listed = listed.map(|it| it.trim().split_once('=').unwrap_or_default());
        let options = module
            .into_iter()
            .flat_map(|it| it.options_with_prefix("extension_"));
        let mut extensions = Vec::new();
        for (name, value) in listed.chain(options) {
            let is_name =
                !["", "auth"].contains(&name) && name.bytes().all(|it| it.is_ascii_alphabetic());
            if !is_name || value.contains(char::is_control) {
                return Err("an OAUTHBEARER extension must be NAME=VALUE, with a name of letters other than `auth`".into());
            }
            extensions.push((name.to_owned(), value.to_owned()));
        }
        Ok(TokenSettings { source, extensions })
    }

    fn take(&mut self, name: &str) -> Option<String> {
        let value = self.entries.remove(name)?;
        Some(properties::unquoted(value.trim()).to_owned()).filter(|it| !it.is_empty())
    }

    fn password(&mut self, name: &str) -> Option<Password> {
        let value = self.entries.remove(name)?;
        Some(Password::new(value.trim())).filter(|it| !it.expose().is_empty())
    }

    /// Resolves a relative path from the working directory, as clients do, or else from the file.
    fn path(&mut self, name: &str) -> Option<PathBuf> {
        let path = PathBuf::from(self.take(name)?);
        Some(match path.exists() {
            true => path,
            false => self.directory.join(path),
        })
    }
}

/// Returns the PEM files of a directory of CA certificates, as OpenSSL uses one.
fn read_ca_directory(path: &Path) -> Result<String, String> {
    let entries =
        std::fs::read_dir(path).map_err(|error| format!("{}: {error}", path.display()))?;
    let texts = entries.filter_map(|it| file::read(&it.ok()?.path()).ok());
    let texts = Vec::from_iter(texts.filter(|it| it.contains("-----BEGIN CERTIFICATE-----")));
    match texts.is_empty() {
        true => Err(format!(
            "{} has no PEM file with a certificate",
            path.display()
        )),
        false => Ok(texts.join("\n")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<ClientSettings, String> {
        let entries = properties::parse(text).into_iter().collect();
        let directory = Path::new(".");
        ClientFile { entries, directory }.settings()
    }

    #[test]
    fn files_of_java_and_librdkafka_give_the_same_credentials() {
        let common = "bootstrap.servers = SASL_PLAINTEXT://a:1, [::1]:2 \nsecurity.protocol=sasl_plaintext\nsession.timeout.ms=1\nSSL_ca=a\nhunter.old1\n";
        for login in [
            "sasl.mechanism=SCRAM-SHA-256\nsasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required \\\n  username='ann' \\\n  password=\"p=w\";",
            "sasl.mechanisms=scram-sha-256\nsasl.username=ann\nsasl.password=p=w",
            "sasl.mechanisms=scram-sha-256\nsasl.username=\"ann\"\nsasl.password=\"p=w\"",
        ] {
            let settings = parse(&format!("{common}{login}")).unwrap();
            assert_eq!(settings.bootstrap, [("a".into(), 1), ("::1".into(), 2)]);
            assert_eq!(
                settings.unused,
                ["SSL_ca", "session.timeout.ms", "1 with an unknown name"]
            );
            let Some(SourceLogin::Password(credentials)) = settings.login else {
                panic!("{login}");
            };
            assert_eq!(credentials.mechanism(), "SCRAM-SHA-256");
            assert_eq!(credentials.user, "ann");
            assert_eq!(credentials.password.expose(), b"p=w");
        }
    }

    #[test]
    fn files_of_java_and_librdkafka_give_the_same_token_settings() {
        let common = "bootstrap.servers=a:1\nsecurity.protocol=sasl_plaintext\nsasl.mechanism=OAUTHBEARER\nsasl.oauthbearer.token.endpoint.url=https://a/token\n";
        for login in [
            "sasl.login.callback.handler.class=H\nsasl.jaas.config=M required clientId='id' clientSecret='s' scope='all' extension_logicalCluster='c';",
            "sasl.oauthbearer.method=oidc\nsasl.oauthbearer.client.id=id\nsasl.oauthbearer.client.secret=s\nsasl.oauthbearer.scope=all\nsasl.oauthbearer.extensions=logicalCluster=c",
        ] {
            let settings = parse(&format!("{common}{login}")).unwrap();
            assert!(settings.unused.is_empty(), "{:?}", settings.unused);
            let Some(SourceLogin::Token(token)) = settings.login else {
                panic!("{login}");
            };
            let expected = TokenSource::Endpoint {
                url: "https://a/token".into(),
                client_id: Password::new("id"),
                client_secret: Password::new("s"),
                scope: Some(Password::new("all")),
            };
            assert_eq!(token.source, expected);
            assert_eq!(token.extensions, [("logicalCluster".into(), "c".into())]);
        }
    }

    #[test]
    fn librdkafka_can_name_a_directory_of_cas_or_contain_one() {
        let pem = include_str!("../../../../../net/tests/material/ca.pem");
        let directory = tempfile::tempdir().unwrap();
        let with = |setting: &str| {
            parse(&format!(
                "bootstrap.servers=a:1\nsecurity.protocol=ssl\n{setting}"
            ))
        };
        let location = format!("ssl.ca.location={}", directory.path().display());
        std::fs::write(directory.path().join("README"), "text").unwrap();
        assert!(with(&location).unwrap_err().contains("no PEM file"));
        std::fs::write(directory.path().join("1a2b3c4d.0"), pem).unwrap();
        let inline = format!("ssl.ca.pem={}", pem.replace('\n', "\\n"));
        for setting in [
            &location,
            &inline,
            &format!("ssl.ca.location=probe\n{inline}"),
        ] {
            assert!(with(setting).unwrap().unused.is_empty());
        }
    }

    #[test]
    fn errors_name_the_setting_and_no_secret() {
        let sasl = "bootstrap.servers=a:1\nsecurity.protocol=SASL_PLAINTEXT\nsasl.mechanism=";
        for (text, setting) in [
            ("bootstrap.servers=ann:hunter2@a:1", "bootstrap.servers"),
            ("security.protocol=hunter2", "security.protocol"),
            (&format!("{sasl}GSSAPI"), "sasl.mechanism"),
            (&format!("{sasl}AWS_MSK_IAM"), "SASL/SCRAM"),
            (&format!("{sasl}OAUTHBEARER"), "token.endpoint.url"),
            (
                &format!(
                    "{sasl}OAUTHBEARER\nsasl.oauthbearer.token.endpoint.url=file:a\nsasl.oauthbearer.extensions=hunter2"
                ),
                "extension",
            ),
            (
                &format!("{sasl}PLAIN\nsasl.jaas.config=M required password=\"hunter2"),
                "sasl.jaas.config",
            ),
        ] {
            let error = parse(text).unwrap_err();
            assert!(
                error.contains(setting) && !error.contains("hunter2"),
                "{error}"
            );
        }
    }

    #[test]
    fn sources_have_distinct_names_without_spaces() {
        let sources = MirrorSources::parse("old = a.properties, b=/etc/b").unwrap();
        assert_eq!(sources.text(), "b=/etc/b,old=a.properties");
        for text in ["a.properties", "a b=c", "a=b,a=c", "a="] {
            assert!(MirrorSources::parse(text).is_err(), "{text}");
        }
    }
}
