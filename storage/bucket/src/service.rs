//! Single requests to S3, GCS or Azure, and the translation of their errors.

use std::error::Error as StdError;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures_lite::{StreamExt as _, stream};
use millrace_tier::{BucketError, Condition, Listing, Object, Version};
use object_store::path::Path;
use object_store::{
    Error, GetOptions, ObjectStore, PutMode, PutOptions, PutPayload, RetryError, UpdateVersion,
};

/// The maximum number of characters that a message takes from the store or a library.
const QUOTED_CHARS: usize = 200;

const RANGE_NOT_SATISFIABLE: u16 = 416;

/// A prefix in a bucket.
#[derive(Clone)]
pub(crate) struct Service {
    client: Arc<dyn ObjectStore>,
    /// A client that deletes one object at a time, for stores that lack bulk deletes.
    pub(crate) single_deletes: Option<Arc<dyn ObjectStore>>,
    prefix: Arc<str>,
}

impl Service {
    pub(crate) fn new(client: Arc<dyn ObjectStore>, prefix: &str) -> Self {
        Self {
            client,
            single_deletes: None,
            prefix: prefix.into(),
        }
    }

    pub(crate) async fn put(
        &self,
        key: &str,
        parts: Vec<Bytes>,
        condition: Condition,
    ) -> Result<Version, BucketError> {
        let mode = match condition {
            Condition::None => PutMode::Overwrite,
            Condition::Absent => PutMode::Create,
            Condition::Matches(it) => PutMode::Update(UpdateVersion {
                e_tag: it.e_tag,
                version: it.generation,
            }),
        };
        let is_update = matches!(mode, PutMode::Update(_));
        let (payload, mut options) = (PutPayload::from_iter(parts), PutOptions::from(mode));
        // `checksums` cannot read the body of a request.
        options.extensions.insert(payload.clone());
        let stored = self
            .client
            .put_opts(&self.path(key), payload, options)
            .await;
        match stored.map_err(|it| translate(&it)) {
            Ok(stored) => Ok(Version {
                e_tag: stored.e_tag,
                generation: stored.version,
            }),
            Err(BucketError::NotFound) if is_update => Err(BucketError::ConditionFailed),
            Err(BucketError::NotFound) => Err(no_bucket()),
            Err(error) => Err(error),
        }
    }

    pub(crate) async fn get(
        &self,
        key: &str,
        range: Option<Range<u64>>,
    ) -> Result<Object, BucketError> {
        let read = match self.read(key, range).await {
            Err(error) if matches!(response(&error), Some((RANGE_NOT_SATISFIABLE, _))) => {
                self.read(key, Some(0..0)).await
            }
            read => read,
        };
        read.map_err(|it| translate(&it))
    }

    pub(crate) async fn list(&self, directory: &str) -> Result<Listing, BucketError> {
        let listed = self
            .client
            .list_with_delimiter(Some(&self.path(directory)))
            .await;
        let listed = listed.map_err(|it| translate(&it))?;
        let name = |path: &Path| path.filename().map(str::to_owned);
        Ok(Listing {
            objects: listed
                .objects
                .iter()
                .filter_map(|it| name(&it.location))
                .collect(),
            directories: listed.common_prefixes.iter().filter_map(name).collect(),
        })
    }

    pub(crate) async fn delete(&self, keys: &[String]) -> Result<(), BucketError> {
        let deleted = match (
            self.delete_with(&*self.client, keys).await,
            &self.single_deletes,
        ) {
            (Err(error), Some(client)) if lacks_bulk_delete(&error) => {
                self.delete_with(&**client, keys).await
            }
            (deleted, _) => deleted,
        };
        deleted.map_err(|it| translate(&it))
    }

    async fn delete_with(&self, client: &dyn ObjectStore, keys: &[String]) -> Result<(), Error> {
        let paths: Vec<_> = keys.iter().map(|key| self.path(key)).collect();
        let mut results = client.delete_stream(Box::pin(stream::iter(paths).map(Ok)));
        while let Some(result) = results.next().await {
            if let Err(error) = result
                && translate(&error) != BucketError::NotFound
            {
                return Err(error);
            }
        }
        Ok(())
    }

    async fn read(&self, key: &str, range: Option<Range<u64>>) -> Result<Object, Error> {
        let head = range.as_ref().is_some_and(Range::is_empty);
        let options = GetOptions {
            range: range.filter(|_| !head).map(Into::into),
            head,
            ..GetOptions::default()
        };
        let response = self.client.get_opts(&self.path(key), options).await?;
        let version = Version {
            e_tag: response.meta.e_tag.clone(),
            generation: response.meta.version.clone(),
        };
        let bytes = match head {
            true => Bytes::new(),
            false => response.bytes().await?,
        };
        Ok(Object { bytes, version })
    }

    fn path(&self, key: &str) -> Path {
        Path::from(format!("{}/{key}", self.prefix))
    }
}

/// Keeps only the status and code of a response, because its body may repeat a session token.
fn translate(error: &Error) -> BucketError {
    let describe = |status, code| format!("HTTP {status} {code}").trim_end().to_owned();
    match (error, response(error)) {
        (_, Some((_, "NoSuchBucket" | "ContainerNotFound"))) => no_bucket(),
        (
            _,
            Some((status, code @ ("InvalidObjectState" | "BlobArchived" | "BlobBeingRehydrated"))),
        ) => BucketError::Archived(describe(status, code)),
        // Azure also reports these with the statuses of a failed condition.
        (_, Some((status @ (409 | 412), code)))
            if ["Immutable", "Lease", "Container", "Snapshot"]
                .iter()
                .any(|it| code.contains(it)) =>
        {
            BucketError::Denied(describe(status, code))
        }
        (Error::NotFound { .. }, _) => BucketError::NotFound,
        (Error::AlreadyExists { .. } | Error::Precondition { .. }, _) => {
            BucketError::ConditionFailed
        }
        (_, Some((429, _) | (_, "SlowDown" | "ServerBusy"))) => BucketError::Throttled,
        (
            _,
            Some((status @ (401 | 403), code) | (status, code @ ("ExpiredToken" | "InvalidToken"))),
        ) => BucketError::Denied(describe(status, code)),
        (_, Some((status, code))) => BucketError::Unavailable(describe(status, code)),
        (_, None) => BucketError::Unavailable(root_cause(error)),
    }
}

/// Returns whether a store rejects bulk deletes as such, or answers them in another form than S3.
fn lacks_bulk_delete(error: &Error) -> bool {
    matches!(response(error), Some((400 | 405 | 501, _)))
        || error.to_string().contains("invalid DeleteObjects response")
}

fn no_bucket() -> BucketError {
    BucketError::Unavailable("the bucket does not exist".to_owned())
}

/// Returns the HTTP status and the error code of a response. The code may be empty.
fn response(error: &Error) -> Option<(u16, &str)> {
    let failed = causes(error).find_map(|it| it.downcast_ref::<RetryError>())?;
    let code = failed
        .body()
        .and_then(|body| Some(body.split_once("<Code>")?.1.split_once('<')?.0));
    let code = code.filter(|it| it.len() <= QUOTED_CHARS && it.chars().all(char::is_alphanumeric));
    Some((failed.status()?.as_u16(), code.unwrap_or_default()))
}

/// Describes the innermost error, up to any query or markup, which may contain a token.
pub(crate) fn root_cause(error: &(dyn StdError + 'static)) -> String {
    let text = causes(error).last().unwrap_or(error).to_string();
    if text.contains("CaUsedAsEndEntity") {
        return "the server's certificate is marked as a CA; issue one with basicConstraints=CA:FALSE".to_owned();
    }
    text.chars()
        .take_while(|it| !"?<{\n".contains(*it))
        .take(QUOTED_CHARS)
        .collect()
}

fn causes<'a>(
    error: &'a (dyn StdError + 'static),
) -> impl Iterator<Item = &'a (dyn StdError + 'static)> {
    std::iter::successors(Some(error), |it| (*it).source())
}
