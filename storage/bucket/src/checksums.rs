//! Adds `Content-MD5` to uploads, so that the store rejects a body that was damaged in transit.
//!
//! Signed S3 requests do not need it, because their signature covers the body's SHA-256.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use md5::{Digest as _, Md5};
use object_store::azure::{AzureAuthorizer, AzureCredential};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
    ReqwestConnector,
};
use object_store::{ClientOptions, HeaderValue, PutPayload};

/// Creates clients that add a checksum to each request that has its [`PutPayload`] as an extension.
#[derive(Clone, Default)]
pub(crate) struct Checksums {
    /// An Azure account and its key. Their signature covers the checksum, so it must be renewed.
    pub(crate) shared_key: Option<Arc<(String, AzureCredential)>>,
}

impl Checksums {
    fn add_to(&self, request: &mut HttpRequest) -> object_store::Result<()> {
        let Some(payload) = request.extensions_mut().remove::<PutPayload>() else {
            return Ok(());
        };
        let digest = payload
            .iter()
            .fold(Md5::new(), Md5::chain_update)
            .finalize();
        let value = HeaderValue::try_from(BASE64_STANDARD.encode(digest));
        request
            .headers_mut()
            .insert("content-md5", value.expect("base64 is ASCII"));
        if let Some((account, key)) = self.shared_key.as_deref() {
            request.headers_mut().remove("authorization");
            AzureAuthorizer::new(key, account).try_authorize(request)?;
        }
        Ok(())
    }
}

impl fmt::Debug for Checksums {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Checksums").finish_non_exhaustive()
    }
}

impl HttpConnector for Checksums {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(ChecksumClient {
            checksums: self.clone(),
            inner: ReqwestConnector::default().connect(options)?,
        }))
    }
}

#[derive(Debug)]
struct ChecksumClient {
    checksums: Checksums,
    inner: HttpClient,
}

impl HttpService for ChecksumClient {
    fn call<'a, 'future>(
        &'a self,
        mut request: HttpRequest,
    ) -> Pin<Box<dyn Future<Output = Result<HttpResponse, HttpError>> + Send + 'future>>
    where
        'a: 'future,
        Self: 'future,
    {
        Box::pin(async move {
            let added = self.checksums.add_to(&mut request);
            added.map_err(|error| HttpError::new(HttpErrorKind::Unknown, error))?;
            self.inner.execute(request).await
        })
    }
}
