//! Keeps the writes to one key a second apart, as GCS requires.

use std::collections::HashMap;
use std::sync::Mutex;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use crate::lock;

const INTERVAL: Duration = Duration::from_secs(1);

/// The earliest next write of each key that was written in the last second.
#[derive(Default)]
pub(crate) struct WritePacing(Mutex<HashMap<String, Instant>>);

impl WritePacing {
    /// Runs `write` once the key's previous write is old enough.
    pub(crate) async fn paced<T>(&self, key: &str, write: impl Future<Output = T>) -> T {
        let earliest = lock(&self.0).get(key).copied();
        if let Some(earliest) = earliest {
            sleep_until(earliest).await;
        }
        let result = write.await;
        let (mut recent, now) = (lock(&self.0), Instant::now());
        recent.retain(|_, earliest| *earliest > now);
        recent.insert(key.to_owned(), now + INTERVAL);
        result
    }
}
