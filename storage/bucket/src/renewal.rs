//! Keeps using a token while its renewal fails.

use std::fmt;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use object_store::CredentialProvider;
use tokio::time::timeout;

use crate::lock;

/// `object_store` renews a token at least this long before it expires.
const VALIDITY: Duration = Duration::from_secs(240);

/// The wait for a renewal while a valid token exists.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(2);

type Provider<T> = Arc<dyn CredentialProvider<Credential = T>>;

/// Returns a provider that falls back to the last token of `source` while that is valid.
pub(crate) fn with_fallback<T: Send + Sync + 'static>(source: &Provider<T>) -> Provider<T> {
    Arc::new(Fallback {
        source: Arc::clone(source),
        last: Mutex::new(None),
    })
}

struct Fallback<T> {
    source: Provider<T>,
    last: Mutex<Option<(Instant, Arc<T>)>>,
}

impl<T> fmt::Debug for Fallback<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Fallback").finish_non_exhaustive()
    }
}

impl<T: Send + Sync> CredentialProvider for Fallback<T> {
    type Credential = T;

    fn get_credential<'a, 'future>(
        &'a self,
    ) -> Pin<Box<dyn Future<Output = object_store::Result<Arc<T>>> + Send + 'future>>
    where
        'a: 'future,
        Self: 'future,
    {
        Box::pin(async move {
            let valid = lock(&self.last)
                .clone()
                .filter(|(at, _)| at.elapsed() < VALIDITY);
            let renewal = self.source.get_credential();
            let token = match valid {
                None => renewal.await?,
                Some((_, old)) => match timeout(RENEWAL_TIMEOUT, renewal).await {
                    Ok(Ok(token)) => token,
                    _ => return Ok(old),
                },
            };
            *lock(&self.last) = Some((Instant::now(), Arc::clone(&token)));
            Ok(token)
        })
    }
}
