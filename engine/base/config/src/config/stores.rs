//! The settings that name object stores.
//!
//! No valid value contains a secret. An invalid one may, so errors never quote these values.

use std::ops::RangeInclusive;
use std::path::PathBuf;

use super::keys::Config;
use super::sourced::{Layer, Report};
use super::value::{Expected, Setting, is_none};

const SYSTEM_ENABLE: &str = "remote.log.storage.system.enable";

/// The start of a virtual-hosted address.
const BUCKET: &str = "{bucket}.";

/// An object is held in memory while it is uploaded.
const OBJECT_BYTES: RangeInclusive<u64> = 1 << 10..=64 << 20;

/// An object store and the way to reach it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreConfig {
    /// The name of a read-only store, or `None` for the cluster's own.
    pub name: Option<String>,
    /// The bucket and prefix, or the directory.
    pub url: StoreUrl,
    /// The address of the service, if it is not the provider's default.
    pub endpoint: Option<StoreEndpoint>,
    /// The S3 region.
    pub region: Option<StoreRegion>,
    /// The PEM file of the CA that signs the service's certificate.
    pub ca_file: Option<PathBuf>,
    /// The source of credentials.
    pub credentials: Option<StoreCredentials>,
    /// The server-side encryption that uploads request.
    pub encryption: Option<StoreEncryption>,
}

/// A kind of server-side encryption in S3.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StoreEncryption {
    /// With keys that S3 manages.
    Aes256,
    /// With this KMS key, or the account's default.
    Kms(Option<String>),
}

/// An `s3://`, `gs://`, `az://` or `file://` URL without a login, query or trailing slash.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreUrl(pub String);

/// An HTTP or HTTPS URL without a login, query or trailing slash.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreEndpoint(pub String);

/// The name of an S3 region.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreRegion(pub String);

/// The only source from which a store's credentials are taken.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StoreCredentials {
    /// A file with keys.
    File(PathBuf),
    /// Keys in the provider's environment variables.
    Environment,
    /// The token of a Kubernetes service account.
    WebIdentity,
    /// The credentials endpoint of an ECS task or EKS pod.
    Container,
    /// The instance metadata service.
    Instance,
    /// Requests are not signed.
    Anonymous,
}

/// The read-only stores.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreSources {
    text: String,
    stores: Vec<StoreConfig>,
}

impl Config {
    /// Returns all configured stores, the cluster's own first.
    #[must_use]
    pub fn stores(&self) -> Vec<StoreConfig> {
        let primary = self.remote_url.clone().map(|url| StoreConfig {
            name: None,
            url,
            endpoint: self.remote_endpoint.clone(),
            region: self.remote_region.clone(),
            ca_file: self.remote_ca.0.clone(),
            credentials: self.remote_credentials.clone(),
            encryption: self.remote_encryption.clone(),
        });
        primary
            .into_iter()
            .chain(self.remote_sources.stores.clone())
            .collect()
    }
}

impl StoreConfig {
    /// Returns the setting that defines the store, for messages.
    #[must_use]
    pub fn setting(&self) -> String {
        match &self.name {
            None => "remote.storage.url".to_owned(),
            Some(name) => format!("remote.storage.sources ({name})"),
        }
    }

    fn conflict(&self) -> Option<&'static str> {
        use StoreCredentials::{Container, WebIdentity};
        let (scheme, _) = self.url.0.split_once(':')?;
        let is_plain = self
            .endpoint
            .as_ref()
            .is_some_and(|it| it.0.starts_with("http:"));
        let has_options =
            self.endpoint.is_some() || self.region.is_some() || self.ca_file.is_some();
        Some(match (scheme, &self.credentials) {
            _ if scheme != "s3" && self.encryption.is_some() => {
                "only s3:// has remote.storage.encryption"
            }
            ("gs" | "az", _)
                if self
                    .endpoint
                    .as_ref()
                    .is_some_and(|it| it.0.contains(BUCKET)) =>
            {
                "only s3:// has virtual-hosted addresses"
            }
            ("file", None) if !has_options => return None,
            ("file", _) => "a directory has no endpoint, region, CA or credentials",
            (_, None) if self.name.is_some() => {
                "add the source of credentials, for example ?credentials=file:/etc/millrace/keys"
            }
            (_, None) => {
                "set remote.storage.credentials to file:PATH, environment, web-identity, container, instance or anonymous"
            }
            ("gs" | "az", _) if self.region.is_some() => "only s3:// has a region",
            ("gs" | "az", Some(Container)) => "only s3:// supports container credentials",
            ("gs", Some(WebIdentity)) => {
                "for Workload Identity on GKE, the source of credentials is instance"
            }
            _ if is_plain && self.ca_file.is_some() => "a CA requires an https:// endpoint",
            _ => return None,
        })
    }
}

/// Validates the constraints between the settings of tiered storage.
pub(super) fn resolve(config: &mut Config, layer: &Layer, report: &mut Report) {
    if config.remote_disk_limit > 100 {
        report.reject(
            layer
                .effective("remote.storage.disk.limit.percent")
                .invalid("a number from 0 to 100"),
        );
    }
    if !OBJECT_BYTES.contains(&config.remote_object_bytes.0) {
        report.reject(
            layer
                .effective("remote.storage.object.bytes")
                .invalid("a size from 1KiB to 64MiB"),
        );
    }
    for (key, period) in [
        (
            "remote.storage.upload.interval.ms",
            config.remote_upload_interval,
        ),
        (
            "remote.storage.snapshot.interval.ms",
            config.remote_snapshot_interval,
        ),
        (
            "remote.storage.poll.interval.ms",
            config.remote_poll_interval,
        ),
        ("remote.storage.read.timeout.ms", config.remote_read_timeout),
        ("remote.fetch.max.wait.ms", config.remote_fetch_max_wait),
        (
            "remote.list.offsets.request.timeout.ms",
            config.remote_list_offsets_timeout,
        ),
    ] {
        if period.as_millis() == 0 {
            report.reject(layer.effective(key).invalid("at least 1 millisecond"));
        }
    }
    if !report.are_valid(&["remote.storage.url", "remote.storage.credentials"]) {
        return;
    }
    for store in config.stores() {
        if let Some(reason) = store.conflict() {
            report.conflict(format!("{}: {reason}", store.setting()));
        }
    }
    let enable = layer.kafka(SYSTEM_ENABLE).map(|it| it.text == "true");
    if config.remote_url.is_some() {
        if enable == Some(false) {
            report.conflict(format!(
                "remote.storage.url is set, but {SYSTEM_ENABLE} is false"
            ));
        }
        config
            .settings_of_kafka
            .insert(SYSTEM_ENABLE, "true".to_owned());
        return;
    }
    // Earlier releases start with this setting, so it cannot be an error.
    if enable == Some(true) {
        report.note_no_effect("tiered storage requires remote.storage.url", SYSTEM_ENABLE);
    }
    for key in ["endpoint", "region", "ca.file", "credentials", "encryption"] {
        let configured = layer.effective(&format!("remote.storage.{key}"));
        if !is_none(&configured.text) {
            report.reject(configured.rejected("it requires remote.storage.url"));
        }
    }
}

fn is_name(text: &str) -> bool {
    let is_valid = |it: char| it.is_ascii_alphanumeric() || "-_.".contains(it);
    !matches!(text, "" | "." | "..") && text.len() <= 255 && text.chars().all(is_valid)
}

/// Returns the lowercase scheme of a URL, and the rest without trailing slashes.
fn split_url(text: &str) -> Option<(String, &str)> {
    let (scheme, rest) = text.split_once("://")?;
    Some((scheme.to_ascii_lowercase(), rest.trim_end_matches('/')))
}

impl Setting for Option<StoreUrl> {
    const MAY_HOLD_SECRET: bool = true;

    fn parse(text: &str) -> Result<Self, Expected> {
        const EXPECTED: &str = "none, s3://BUCKET/PREFIX, gs://BUCKET/PREFIX, az://ACCOUNT/CONTAINER/PREFIX \
            or file:///DIRECTORY, without a login or query; names consist of letters, digits, `-`, `_` and `.`";
        if is_none(text) {
            return Ok(None);
        }
        let (scheme, rest) = split_url(text).ok_or(EXPECTED)?;
        let is_valid = match scheme.as_str() {
            "file" => {
                rest.starts_with('/') && !rest.contains('?') && !rest.contains(char::is_control)
            }
            "s3" | "gs" => rest.split('/').all(is_name),
            "az" => rest.contains('/') && rest.split('/').all(is_name),
            _ => false,
        };
        match is_valid {
            true => Ok(Some(StoreUrl(format!("{scheme}://{rest}")))),
            false => Err(EXPECTED.into()),
        }
    }

    fn text(&self) -> String {
        self.as_ref().map_or("none", |it| &it.0).to_owned()
    }
}

impl Setting for Option<StoreEndpoint> {
    const MAY_HOLD_SECRET: bool = true;

    fn parse(text: &str) -> Result<Self, Expected> {
        const EXPECTED: &str =
            "none, or an endpoint that begins with http:// or https://, without a login or query";
        if is_none(text) {
            return Ok(None);
        }
        let (scheme, rest) = split_url(text).ok_or(EXPECTED)?;
        let mut parts = rest.split('/');
        let authority = parts.next().unwrap_or_default();
        let with_port = authority
            .rsplit_once(':')
            .filter(|(_, port)| port.parse::<u16>().is_ok());
        let host = with_port.map_or(authority, |(host, _)| host);
        let is_host = is_name(host.strip_prefix(BUCKET).unwrap_or(host))
            || format!("{host}:0")
                .parse::<std::net::SocketAddrV6>()
                .is_ok();
        match matches!(&*scheme, "http" | "https") && is_host && parts.all(is_name) {
            true => Ok(Some(StoreEndpoint(format!("{scheme}://{rest}")))),
            false => Err(EXPECTED.into()),
        }
    }

    fn text(&self) -> String {
        self.as_ref().map_or("none", |it| &it.0).to_owned()
    }
}

impl Setting for Option<StoreRegion> {
    fn parse(text: &str) -> Result<Self, Expected> {
        match text {
            _ if is_none(text) => Ok(None),
            _ if is_name(text) => Ok(Some(StoreRegion(text.to_owned()))),
            _ => Err("none, or a region such as eu-west-1".into()),
        }
    }

    fn text(&self) -> String {
        self.as_ref().map_or("none", |it| &it.0).to_owned()
    }
}

impl Setting for Option<StoreEncryption> {
    fn parse(text: &str) -> Result<Self, Expected> {
        let is_key = |key: &&str| key.split([':', '/']).all(is_name);
        Ok(Some(
            match (text, text.strip_prefix("aws:kms:").filter(is_key)) {
                _ if is_none(text) => return Ok(None),
                ("AES256", _) => StoreEncryption::Aes256,
                ("aws:kms", key) | (_, key @ Some(_)) => {
                    StoreEncryption::Kms(key.map(str::to_owned))
                }
                _ => {
                    return Err(
                        "none, AES256, aws:kms, or aws:kms: followed by the ID or ARN of a key"
                            .into(),
                    );
                }
            },
        ))
    }

    fn text(&self) -> String {
        match self {
            None => "none".to_owned(),
            Some(StoreEncryption::Aes256) => "AES256".to_owned(),
            Some(StoreEncryption::Kms(None)) => "aws:kms".to_owned(),
            Some(StoreEncryption::Kms(Some(key))) => format!("aws:kms:{key}"),
        }
    }
}

impl Setting for Option<StoreCredentials> {
    const MAY_HOLD_SECRET: bool = true;

    fn parse(text: &str) -> Result<Self, Expected> {
        Ok(Some(match text.to_ascii_lowercase().as_str() {
            "none" => return Ok(None),
            "environment" => StoreCredentials::Environment,
            "web-identity" => StoreCredentials::WebIdentity,
            "container" => StoreCredentials::Container,
            "instance" => StoreCredentials::Instance,
            "anonymous" => StoreCredentials::Anonymous,
            lower if lower.starts_with("file:") => StoreCredentials::File(PathBuf::parse(text["file:".len()..].trim())?),
            _ => return Err("a source of credentials: file:PATH, environment, web-identity, container, instance or anonymous".into()),
        }))
    }

    fn text(&self) -> String {
        match self {
            None => "none",
            Some(StoreCredentials::File(path)) => return format!("file:{}", path.display()),
            Some(StoreCredentials::Environment) => "environment",
            Some(StoreCredentials::WebIdentity) => "web-identity",
            Some(StoreCredentials::Container) => "container",
            Some(StoreCredentials::Instance) => "instance",
            Some(StoreCredentials::Anonymous) => "anonymous",
        }
        .to_owned()
    }
}

impl Setting for StoreSources {
    const MAY_HOLD_SECRET: bool = true;

    fn parse(text: &str) -> Result<Self, Expected> {
        let mut stores: Vec<StoreConfig> = Vec::new();
        for entry in text.split(',').filter(|_| !is_none(text)) {
            let store = source(entry.trim())?;
            if stores.iter().any(|earlier| earlier.name == store.name) {
                return Err("a different name for each store".into());
            }
            stores.push(store);
        }
        let text = text.to_owned();
        Ok(Self { text, stores })
    }

    fn text(&self) -> String {
        self.text.clone()
    }
}

fn source(entry: &str) -> Result<StoreConfig, Expected> {
    const EXPECTED: &str = "none, or a comma-separated list of NAME=URL?OPTION=VALUE&OPTION=VALUE \
        with each of the options endpoint, region, ca.file and credentials at most once";
    let (name, rest) = entry
        .split_once('=')
        .filter(|(name, _)| is_name(name.trim()))
        .ok_or(EXPECTED)?;
    let (url, options) = rest.split_once('?').unwrap_or((rest, ""));
    let mut store = StoreConfig {
        name: Some(name.trim().to_owned()),
        url: Option::<StoreUrl>::parse(url.trim())?.ok_or(EXPECTED)?,
        endpoint: None,
        region: None,
        ca_file: None,
        credentials: None,
        encryption: None,
    };
    for option in options.split_terminator('&') {
        match option.split_once('=').ok_or(EXPECTED)? {
            ("endpoint", value) if store.endpoint.is_none() => {
                store.endpoint = Setting::parse(value)?
            }
            ("region", value) if store.region.is_none() => store.region = Setting::parse(value)?,
            ("ca.file", value) if store.ca_file.is_none() => {
                store.ca_file = Some(Setting::parse(value)?)
            }
            ("credentials", value) if store.credentials.is_none() => {
                store.credentials = Setting::parse(value)?
            }
            _ => return Err(EXPECTED.into()),
        }
    }
    Ok(store)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Layers;

    fn stores(settings: &str) -> Result<Vec<StoreConfig>, String> {
        let mut layers = Layers::default();
        for (key, value) in settings.split(' ').filter_map(|it| it.split_once('=')) {
            layers = layers
                .flag(&format!("remote.storage.{key}"), value)
                .unwrap();
        }
        Ok(layers.build().map_err(|it| it.to_string())?.config.stores())
    }

    #[test]
    fn each_store_has_its_own_options() {
        let parsed = stores("url=FILE:///a/ sources=b=s3://b/p?credentials=file:/k&endpoint=http://[::1]:1/,c=file:///c").unwrap();
        let urls: Vec<_> = parsed.iter().map(|it| &*it.url.0).collect();
        assert_eq!(urls, ["file:///a", "s3://b/p", "file:///c"]);
        assert_eq!(
            [parsed[1].endpoint.text(), parsed[1].credentials.text()],
            ["http://[::1]:1", "file:/k"]
        );
    }

    #[test]
    fn invalid_settings_are_rejected_without_their_secrets() {
        for (settings, reason) in [
            ("url=s3://b", "set remote.storage.credentials"),
            ("url=s3://key:SESAME@b", "without a login"),
            ("url=az://a/c?sig=SESAME", "or query"),
            ("url=az://container", "ACCOUNT/CONTAINER"),
            ("url=file://relative", "file:///"),
            ("url=file:///a region=eu", "a directory has no"),
            ("url=s3://b credentials=key:SESAME", "file:PATH"),
            ("endpoint=https://key:SESAME@localhost", "without a login"),
            ("region=eu", "requires remote.storage.url"),
            ("sources=a=s3://b", "source of credentials"),
            ("sources=a=s3://b?secret=SESAME", "NAME=URL"),
            ("sources=a=file:///a,a=file:///b", "different name"),
            ("object.bytes=1GiB", "64MiB"),
            ("poll.interval.ms=0", "at least 1"),
        ] {
            let error = stores(settings).unwrap_err();
            assert!(
                error.contains(reason) && !error.contains("SESAME"),
                "{error}"
            );
        }
    }
}
