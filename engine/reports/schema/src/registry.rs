//! The schema cache.
//!
//! **Invariant:** one download runs at a time, and reading a current entry does not wait for it.
//! **Invariant:** failures are cached too, so a scan does not cause a request for each record.

use std::collections::HashMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use crate::source::Client;
use crate::{Decoded, Error, Framed, Schema, SchemaId};

/// Age at which a schema is downloaded again. A registry that is set up anew reuses its IDs.
const REFRESH_INTERVAL: Duration = Duration::from_secs(300);

/// Time for which a failure is cached.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// Maximum failed lookups per subject within [`RETRY_INTERVAL`]. Binary data can resemble any number of IDs.
const MAX_FAILURES: usize = 32;

/// Maximum total size of the cached schemas, as text. The cache is emptied when it is full.
const MAX_CACHED_LEN: usize = 16 << 20;

/// The size that is added for each entry, because even a small compiled schema takes memory.
const ENTRY_LEN: usize = 32 << 10;

/// A subject and an ID. The same ID can name different schemas in different contexts.
type Key = (String, SchemaId);

type Lookup = Result<Arc<Schema>, Error>;

/// A schema registry and the schemas that were downloaded from it.
pub struct Registry {
    client: Client,
    cache: Mutex<Cache>,
    download_lock: Mutex<()>,
}

impl Registry {
    /// Creates a client without any I/O. The file `credentials` contains `name:password` or
    /// `Bearer TOKEN`.
    #[must_use]
    pub fn new(url: &str, credentials: Option<&Path>) -> Self {
        Self {
            client: Client::new(url, credentials),
            cache: Mutex::default(),
            download_lock: Mutex::default(),
        }
    }

    /// Returns whether the client was created with these arguments.
    #[must_use]
    pub fn is_for(&self, url: &str, credentials: Option<&Path>) -> bool {
        self.client.url == url && self.client.credentials.as_deref() == credentials
    }

    /// Decodes a key or value of `topic`. Neither a download nor decoding starts after `deadline`.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn decode(
        &self,
        topic: &str,
        framed: &Framed<'_>,
        deadline: Option<Instant>,
    ) -> Result<Decoded, Error> {
        check_deadline(deadline)?;
        let key = (format!("{topic}-{}", framed.part.name()), framed.id);
        let cached = lock(&self.cache).find(&key, Instant::now());
        let schema = cached.unwrap_or_else(|| self.download(key, deadline))?;
        catch_panic(|| schema.decode(framed))
    }

    fn download(&self, key: Key, deadline: Option<Instant>) -> Lookup {
        let _guard = lock(&self.download_lock);
        if let Some(cached) = lock(&self.cache).find(&key, Instant::now()) {
            return cached;
        }
        check_deadline(deadline)?;
        let source = self.client.download(key.1, &key.0);
        let files = source.iter().flat_map(|source| &source.files);
        let len = files.map(|file| file.text.len()).sum();
        let schema = source.and_then(|source| catch_panic(|| Schema::compile(&source)));
        lock(&self.cache).store(key, schema.map(Arc::new), len, Instant::now())
    }
}

fn check_deadline(deadline: Option<Instant>) -> Result<(), Error> {
    match deadline.is_some_and(|deadline| Instant::now() >= deadline) {
        true => Err(Error::Limit("decoding time")),
        false => Ok(()),
    }
}

/// Confines a library's panic on unusual input to the record that caused it.
fn catch_panic<T>(work: impl FnOnce() -> Result<T, Error>) -> Result<T, Error> {
    catch_unwind(AssertUnwindSafe(work))
        .unwrap_or_else(|_| Err(Error::schema("the decoder failed")))
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[derive(Default)]
struct Cache {
    entries: HashMap<Key, Entry>,
    /// The error of an unavailable registry, and the time of the next attempt.
    outage: Option<(Error, Instant)>,
}

struct Entry {
    schema: Lookup,
    expires_at: Instant,
    len: usize,
}

impl Cache {
    /// Returns `None` if the schema should be downloaded.
    fn find(&self, key: &Key, now: Instant) -> Option<Lookup> {
        if let Some(entry) = self.entries.get(key).filter(|entry| now < entry.expires_at) {
            return Some(entry.schema.clone());
        }
        if let Some((error, _)) = self.outage.as_ref().filter(|(_, until)| now < *until) {
            return Some(self.expired_or(key, error.clone()));
        }
        let failures = self.entries.iter().filter(|((subject, _), entry)| {
            entry.schema.is_err() && now < entry.expires_at && *subject == key.0
        });
        (failures.count() >= MAX_FAILURES)
            .then(|| self.expired_or(key, Error::Limit("unknown schema IDs")))
    }

    fn store(&mut self, key: Key, schema: Lookup, len: usize, now: Instant) -> Lookup {
        let (lifetime, len) = match &schema {
            Ok(_) => (REFRESH_INTERVAL, ENTRY_LEN + len),
            Err(error @ Error::Unavailable(_)) => {
                self.outage = Some((error.clone(), now + RETRY_INTERVAL));
                return self.expired_or(&key, error.clone());
            }
            Err(_) => (RETRY_INTERVAL, ENTRY_LEN),
        };
        self.entries
            .retain(|_, entry| entry.schema.is_ok() || now < entry.expires_at);
        if self.entries.values().map(|entry| entry.len).sum::<usize>() + len > MAX_CACHED_LEN {
            self.entries.clear();
        }
        let entry = Entry {
            schema: schema.clone(),
            expires_at: now + lifetime,
            len,
        };
        self.entries.insert(key, entry);
        schema
    }

    /// An expired schema stays in use while it cannot be downloaded again.
    fn expired_or(&self, key: &Key, error: Error) -> Lookup {
        let entry = self.entries.get(key);
        entry
            .and_then(|entry| entry.schema.clone().ok())
            .ok_or(error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(subject: &str, id: usize) -> Key {
        (subject.to_owned(), SchemaId::Number(id as i32))
    }

    #[test]
    fn an_outage_keeps_known_schemas_and_is_retried() {
        let (mut cache, now) = (Cache::default(), Instant::now());
        assert!(
            cache
                .store(key("a", 1), Ok(Arc::new(Schema::Json)), 0, now)
                .is_ok()
        );
        let now = now + REFRESH_INTERVAL;
        assert!(cache.find(&key("a", 1), now).is_none());
        let unavailable = Err(Error::Unavailable(String::new()));
        assert!(cache.store(key("a", 1), unavailable, 0, now).is_ok());
        assert!(matches!(cache.find(&key("a", 1), now), Some(Ok(_))));
        assert!(matches!(
            cache.find(&key("a", 2), now),
            Some(Err(Error::Unavailable(_)))
        ));
        assert!(cache.find(&key("a", 2), now + RETRY_INTERVAL).is_none());
    }

    #[test]
    fn unknown_ids_pause_the_lookups_of_their_subject_only() {
        let (mut cache, now) = (Cache::default(), Instant::now());
        for id in 0..MAX_FAILURES {
            assert!(cache.find(&key("a", id), now).is_none());
            assert!(
                cache
                    .store(key("a", id), Err(Error::Unknown), 0, now)
                    .is_err()
            );
        }
        assert!(matches!(
            cache.find(&key("a", 99), now),
            Some(Err(Error::Limit(_)))
        ));
        assert!(cache.find(&key("b", 99), now).is_none());
        assert!(cache.find(&key("a", 99), now + RETRY_INTERVAL).is_none());
    }

    #[test]
    fn the_cache_is_bounded() {
        let (mut cache, now) = (Cache::default(), Instant::now());
        for id in 0..100 {
            assert!(
                cache
                    .store(key("a", id), Ok(Arc::new(Schema::Json)), 1 << 20, now)
                    .is_ok()
            );
            assert!(cache.entries.len() <= MAX_CACHED_LEN >> 20);
        }
    }
}
