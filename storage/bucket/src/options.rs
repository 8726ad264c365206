//! The description of a store.

use std::path::PathBuf;

/// A store and the way to reach it. No field contains a secret.
#[derive(Clone, Debug, Default)]
pub struct StoreOptions {
    /// The name of a read-only store, or `None` for the cluster's own.
    pub name: Option<String>,
    /// `s3://BUCKET/PREFIX`, `gs://BUCKET/PREFIX`, `az://ACCOUNT/CONTAINER/PREFIX` or
    /// `file:///DIRECTORY`.
    pub url: String,
    /// The address of the service, if it is not the provider's default. For S3, `{bucket}` in the
    /// host selects virtual-hosted addresses.
    pub endpoint: Option<String>,
    /// The S3 region.
    pub region: Option<String>,
    /// The PEM file of an additional CA.
    pub ca_file: Option<PathBuf>,
    /// The source of credentials.
    pub credentials: Credentials,
    /// The server-side encryption that uploads to S3 request.
    pub encryption: Option<Encryption>,
}

/// The values of S3's encryption headers.
#[derive(Clone, Debug)]
pub struct Encryption {
    /// `AES256` or `aws:kms`.
    pub algorithm: &'static str,
    /// The KMS key, if it is not the account's default.
    pub key: Option<String>,
}

/// The only source from which credentials are taken.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Credentials {
    /// Requests are not signed.
    #[default]
    Anonymous,
    /// A file with the provider's variables as `NAME=VALUE`, or a Google service account key.
    File(PathBuf),
    /// Keys in the provider's environment variables.
    Environment,
    /// The token of a Kubernetes service account.
    WebIdentity,
    /// The credentials endpoint of an ECS task or EKS pod.
    Container,
    /// The instance metadata service.
    Instance,
}

/// The reason that a store's options are unusable. It contains no credentials.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct OpenError(pub(crate) String);
