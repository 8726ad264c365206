//! Builds the `object_store` client of each provider.
//!
//! A builder without complete credentials falls back to the instance metadata service. Every other
//! source therefore supplies all of its values, or fails before a client exists.

use std::net::IpAddr;
use std::sync::Arc;

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::azure::{AzureAccessKey, AzureConfigKey, AzureCredential, MicrosoftAzureBuilder};
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::{Certificate, ClientOptions, ObjectStore, RetryConfig};

use crate::checksums::Checksums;
use crate::credentials::{Variables, read};
use crate::renewal::with_fallback;
use crate::service::Service;
use crate::{Credentials, OpenError, StoreOptions};

type Client = Arc<dyn ObjectStore>;

/// The file in the home directory that the GCS builder prefers to the instance's credentials.
const GCLOUD_LOGIN: &str = ".config/gcloud/application_default_credentials.json";

/// In an S3 endpoint, the place of the bucket in a virtual-hosted address.
const BUCKET: &str = "{bucket}";

/// Builds a client. It reads local files, but makes no request.
pub(crate) fn open(options: &StoreOptions) -> Result<Service, OpenError> {
    // This fails only if a provider is already installed.
    let _ = rustls::crypto::ring::default_provider().install_default();
    let (scheme, rest) = options.url.split_once("://").unwrap_or_default();
    let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
    match scheme {
        "s3" => s3(options, bucket, prefix),
        "gs" => Ok(Service::new(gcs(options, bucket)?, prefix)),
        "az" => {
            let (container, prefix) = prefix.split_once('/').unwrap_or((prefix, ""));
            Ok(Service::new(azure(options, bucket, container)?, prefix))
        }
        _ => Err(OpenError(
            "the scheme must be s3, gs, az or file".to_owned(),
        )),
    }
}

fn s3(options: &StoreOptions, bucket: &str, prefix: &str) -> Result<Service, OpenError> {
    const INVALID: &str = "the options are invalid";
    let variables = Variables::load(&options.credentials)?;
    let mut builder = s3_addresses(options, bucket, &variables)?.with_retry(no_retries());
    if let Some(encryption) = &options.encryption {
        let key = |name: &str| name.parse().expect("the library has this option");
        builder = builder.with_config(key("aws_server_side_encryption"), encryption.algorithm);
        if let Some(id) = &encryption.key {
            builder = builder.with_config(key("aws_sse_kms_key_id"), id);
        }
    }
    let options = &StoreOptions {
        endpoint: options
            .endpoint
            .as_ref()
            .map(|it| it.replace(BUCKET, bucket)),
        ..options.clone()
    };
    builder = s3_credentials(builder, options, &variables)?.with_client_options(http(options)?);
    if let Some(http) = http_for_tokens(options)? {
        let source =
            redact_build_error(builder.clone().with_client_options(http).build(), INVALID)?;
        builder = builder.with_credentials(with_fallback(source.credentials()));
    }
    let mut service = Service::new(
        redact_build_error(builder.clone().build(), INVALID)?,
        prefix,
    );
    service.single_deletes = Some(redact_build_error(
        builder.with_disable_bulk_delete(true).build(),
        INVALID,
    )?);
    Ok(service)
}

/// Selects the region, and the addresses of S3 and STS.
fn s3_addresses(
    options: &StoreOptions,
    bucket: &str,
    variables: &Variables,
) -> Result<AmazonS3Builder, OpenError> {
    let mut region = options.region.clone();
    let has_role = matches!(
        options.credentials,
        Credentials::WebIdentity | Credentials::Container
    );
    // The platform's region does not apply to another vendor's store.
    if region.is_none() && (options.endpoint.is_none() || has_role) {
        region = variables
            .optional("AWS_REGION")?
            .or(variables.optional("AWS_DEFAULT_REGION")?);
    }
    let region = region.as_deref().unwrap_or("us-east-1");
    let domain = match region.starts_with("cn-") {
        true => format!("{region}.amazonaws.com.cn"),
        false => format!("{region}.amazonaws.com"),
    };
    let endpoint = match &options.endpoint {
        Some(endpoint) => endpoint.clone(),
        // Amazon's wildcard certificate does not cover names with dots.
        None if bucket.contains('.') => format!("https://s3.{domain}"),
        None => format!("https://{BUCKET}.s3.{domain}"),
    };
    let sts = variables
        .optional("AWS_ENDPOINT_URL_STS")?
        .unwrap_or_else(|| format!("https://sts.{domain}"));
    Ok(AmazonS3Builder::new()
        .with_bucket_name(bucket)
        .with_region(region)
        .with_virtual_hosted_style_request(endpoint.contains(BUCKET))
        .with_endpoint(endpoint.replace(BUCKET, bucket))
        .with_config(AmazonS3ConfigKey::StsEndpoint, sts))
}

fn s3_credentials(
    mut builder: AmazonS3Builder,
    options: &StoreOptions,
    variables: &Variables,
) -> Result<AmazonS3Builder, OpenError> {
    use AmazonS3ConfigKey as Key;
    Ok(match options.credentials {
        Credentials::Anonymous => builder
            .with_http_connector(Checksums::default())
            .with_skip_signature(true)
            .with_access_key_id("")
            .with_secret_access_key(""),
        Credentials::File(_) | Credentials::Environment => {
            if let Some(token) = variables.optional("AWS_SESSION_TOKEN")? {
                builder = builder.with_token(token);
            }
            builder
                .with_access_key_id(variables.required("AWS_ACCESS_KEY_ID")?)
                .with_secret_access_key(variables.required("AWS_SECRET_ACCESS_KEY")?)
        }
        Credentials::WebIdentity => builder
            .with_config(Key::RoleArn, variables.required("AWS_ROLE_ARN")?)
            .with_config(
                Key::WebIdentityTokenFile,
                variables.required("AWS_WEB_IDENTITY_TOKEN_FILE")?,
            ),
        Credentials::Container => {
            match variables.optional("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI")? {
                Some(uri) => builder.with_config(Key::ContainerCredentialsRelativeUri, uri),
                None => builder
                    .with_config(
                        Key::ContainerCredentialsFullUri,
                        variables.required("AWS_CONTAINER_CREDENTIALS_FULL_URI")?,
                    )
                    .with_config(
                        Key::ContainerAuthorizationTokenFile,
                        variables.required("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE")?,
                    ),
            }
        }
        Credentials::Instance => match variables.optional("AWS_EC2_METADATA_SERVICE_ENDPOINT")? {
            Some(endpoint) => builder.with_metadata_endpoint(endpoint.trim_end_matches('/')),
            None => builder,
        },
    })
}

fn gcs(options: &StoreOptions, bucket: &str) -> Result<Client, OpenError> {
    let mut builder = GoogleCloudStorageBuilder::new()
        .with_http_connector(Checksums::default())
        .with_bucket_name(bucket)
        .with_client_options(http(options)?)
        .with_retry(no_retries());
    if let Some(endpoint) = &options.endpoint {
        builder = builder.with_base_url(endpoint);
    }
    let has_login = || std::env::home_dir().is_some_and(|home| home.join(GCLOUD_LOGIN).exists());
    builder = match &options.credentials {
        Credentials::Anonymous => builder.with_skip_signature(true).with_bearer_token(""),
        Credentials::File(path) => builder.with_service_account_key(read(path)?),
        Credentials::Environment => {
            let path = Variables::Environment.required("GOOGLE_APPLICATION_CREDENTIALS")?;
            // The variable may hold the key itself by mistake.
            let unreadable = |_| {
                OpenError("GOOGLE_APPLICATION_CREDENTIALS does not name a readable file".to_owned())
            };
            builder.with_service_account_key(read(path.as_ref()).map_err(unreadable)?)
        }
        Credentials::Instance if has_login() => {
            return Err(OpenError(format!(
                "remove ~/{GCLOUD_LOGIN}, which would replace the instance's credentials"
            )));
        }
        Credentials::Instance => builder,
        Credentials::WebIdentity | Credentials::Container => return Err(unsupported()),
    };
    let reason = "the credentials are not the JSON key of a service account; federation files are not supported";
    if let Some(http) = http_for_tokens(options)? {
        let source = redact_build_error(builder.clone().with_client_options(http).build(), reason)?;
        builder = builder.with_credentials(with_fallback(source.credentials()));
    }
    Ok(redact_build_error(builder.build(), reason)?)
}

fn azure(options: &StoreOptions, account: &str, container: &str) -> Result<Client, OpenError> {
    let mut builder = MicrosoftAzureBuilder::new()
        .with_account(account)
        .with_container_name(container)
        .with_client_options(http(options)?)
        .with_retry(no_retries());
    if let Some(endpoint) = &options.endpoint {
        builder = builder.with_endpoint(endpoint.clone());
    }
    let variables = Variables::load(&options.credentials)?;
    let mut checksums = Checksums::default();
    let (kind, builder) = match options.credentials {
        Credentials::Anonymous => (
            "bearer_token",
            builder
                .with_skip_signature(true)
                .with_bearer_token_authorization(""),
        ),
        Credentials::File(_) | Credentials::Environment => {
            let key = variables.optional("AZURE_STORAGE_ACCOUNT_KEY")?;
            match (key, variables.optional("AZURE_STORAGE_SAS_TOKEN")?) {
                (Some(key), None) => {
                    // The builder reports a malformed key.
                    let parsed = AzureAccessKey::try_new(&key).map(AzureCredential::AccessKey);
                    checksums.shared_key = parsed.ok().map(|it| Arc::new((account.to_owned(), it)));
                    ("access_key", builder.with_access_key(key))
                }
                (None, Some(token)) => (
                    "sas_token",
                    builder.with_config(AzureConfigKey::SasKey, token),
                ),
                _ => {
                    let names = "either AZURE_STORAGE_ACCOUNT_KEY or AZURE_STORAGE_SAS_TOKEN";
                    return Err(variables.error(names, "must be set"));
                }
            }
        }
        Credentials::WebIdentity => {
            if let Some(host) = variables.optional("AZURE_AUTHORITY_HOST")? {
                builder = builder.with_authority_host(host.trim_end_matches('/'));
            }
            let builder = builder
                .with_client_id(variables.required("AZURE_CLIENT_ID")?)
                .with_tenant_id(variables.required("AZURE_TENANT_ID")?)
                .with_federated_token_file(variables.required("AZURE_FEDERATED_TOKEN_FILE")?);
            ("workload_identity", builder)
        }
        Credentials::Instance => {
            if let Some(endpoint) = variables.optional("IDENTITY_ENDPOINT")? {
                builder = builder.with_msi_endpoint(endpoint);
            }
            if let Some(id) = variables.optional("AZURE_CLIENT_ID")? {
                builder = builder.with_client_id(id);
            }
            ("managed_identity", builder)
        }
        Credentials::Container => return Err(unsupported()),
    };
    let mut builder = builder
        .with_http_connector(checksums)
        .with_credential_type(kind);
    let reason = "the account key or SAS token is malformed";
    if let Some(http) = http_for_tokens(options)? {
        let source = redact_build_error(builder.clone().with_client_options(http).build(), reason)?;
        builder = builder.with_credentials(with_fallback(source.credentials()));
    }
    Ok(redact_build_error(builder.build(), reason)?)
}

/// Returns the options of the client that obtains tokens, or `None` if the credentials are static.
fn http_for_tokens(options: &StoreOptions) -> Result<Option<ClientOptions>, OpenError> {
    Ok(match options.credentials {
        // These services use plain HTTP, so a proxy would see the tokens.
        Credentials::Instance | Credentials::Container => Some(without_proxy(http(options)?)),
        Credentials::WebIdentity => Some(http(options)?),
        Credentials::Anonymous | Credentials::File(_) | Credentials::Environment => None,
    })
}

/// Only a proxy that excludes every host disables the proxy of the environment.
fn without_proxy(http: ClientOptions) -> ClientOptions {
    http.with_proxy_url("http://127.0.0.1:0")
        .with_proxy_excludes("*,0.0.0.0/0,::/0")
}

fn http(options: &StoreOptions) -> Result<ClientOptions, OpenError> {
    // `requests` sets a timeout by size.
    let mut http = ClientOptions::new().with_timeout_disabled();
    if let Some(endpoint) = &options.endpoint {
        let url = reqwest::Url::parse(endpoint)
            .map_err(|error| OpenError(format!("the endpoint is invalid: {error}")))?;
        if url.scheme() == "http" {
            http = http
                .with_allow_http(true)
                .with_no_system_certificates(options.credentials != Credentials::WebIdentity);
        }
        let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
        if host == "localhost" || host.parse().is_ok_and(|it: IpAddr| it.is_loopback()) {
            http = without_proxy(http);
        }
    }
    if let Some(path) = &options.ca_file {
        let certificates = Certificate::from_pem_bundle(read(path)?.as_bytes()).unwrap_or_default();
        if certificates.is_empty() {
            return Err(OpenError(format!(
                "{} has no valid PEM certificate",
                path.display()
            )));
        }
        http = certificates
            .into_iter()
            .fold(http, ClientOptions::with_root_certificate);
    }
    Ok(http)
}

/// Leaves retries to `requests`, which counts them and backs off for the whole store.
fn no_retries() -> RetryConfig {
    RetryConfig {
        max_retries: 0,
        ..RetryConfig::default()
    }
}

/// Replaces errors other than the HTTP client's with `reason`, because they may quote credentials.
fn redact_build_error<S>(
    result: object_store::Result<S>,
    reason: &str,
) -> Result<Arc<S>, OpenError> {
    match result {
        Ok(client) => Ok(Arc::new(client)),
        Err(object_store::Error::Generic { source, .. }) if source.is::<reqwest::Error>() => {
            Err(OpenError(format!(
                "cannot set up TLS: {}",
                crate::service::root_cause(&*source)
            )))
        }
        Err(_) => Err(OpenError(reason.to_owned())),
    }
}

fn unsupported() -> OpenError {
    OpenError("the provider does not support this source of credentials".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// No runtime exists here, so even a client that was built by mistake could send nothing.
    #[test]
    fn unusable_credentials_are_rejected_without_being_quoted() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for (url, text, reason) in [
            ("s3://b", "", "AWS_ACCESS_KEY_ID is not set"),
            (
                "s3://b",
                "AWS_ACCESS_KEY_ID=SESAME",
                "AWS_SECRET_ACCESS_KEY is not set",
            ),
            ("s3://b", "key:SESAME", "line 1"),
            ("s3://b", "SESAME=\nSESAME=", "repeats"),
            ("s3://b", "[a]\n[b]", "second profile"),
            ("s3://b", "AWS_ACCESS_KEY_ID=SESAME # old", "a space"),
            ("gs://b", "", "service account"),
            ("gs://b", "\"SESAME\"", "service account"),
            ("az://a/b", "", "must be set"),
            ("az://a/b", "AZURE_STORAGE_ACCOUNT_KEY=SESAME!", "malformed"),
        ] {
            std::fs::write(&file, text).unwrap();
            let options = StoreOptions {
                url: url.to_owned(),
                endpoint: Some("http://127.0.0.1:0".to_owned()),
                credentials: Credentials::File(file.path().to_owned()),
                ..StoreOptions::default()
            };
            let error = open(&options).err().unwrap().to_string();
            assert!(
                error.contains(reason) && !error.contains("SESAME"),
                "{error}"
            );
        }
    }

    /// This builds no client.
    #[test]
    fn the_region_selects_the_domains_of_s3_and_sts() {
        use AmazonS3ConfigKey::{Endpoint, StsEndpoint};
        let values = [("AWS_REGION".to_owned(), "cn-north-1".to_owned())];
        let variables = Variables::File("keys".into(), values.into());
        for (region, domain) in [
            (None, "cn-north-1.amazonaws.com.cn"),
            (Some("eu-west-1"), "eu-west-1.amazonaws.com"),
        ] {
            let options = StoreOptions {
                region: region.map(str::to_owned),
                ..StoreOptions::default()
            };
            let builder = s3_addresses(&options, "b", &variables).unwrap();
            assert_eq!(
                builder.get_config_value(&Endpoint),
                Some(format!("https://b.s3.{domain}"))
            );
            assert_eq!(
                builder.get_config_value(&StsEndpoint),
                Some(format!("https://sts.{domain}"))
            );
        }
    }
}
