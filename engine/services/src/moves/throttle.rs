//! `replica.alter.log.dirs.io.max.bytes.per.second`, which all moves of a broker share.

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use millrace_model::ShardId;
use millrace_runtime::{elapsed, now, sleep};
use millrace_shard::shard::Shard;

use super::Moves;

const RATE_SETTING: &str = "replica.alter.log.dirs.io.max.bytes.per.second";

/// A throttled move notices a new rate within this time.
const MAX_WAIT: Duration = Duration::from_millis(250);

/// The time and length of the last chunk. The wait is derived from the current rate, so that raising
/// a very low rate takes effect at once.
#[derive(Default)]
pub(super) struct MoveThrottle(Cell<Option<(Instant, u64)>>);

impl MoveThrottle {
    /// Admits a chunk, or returns the time until the next attempt.
    fn admit(&self, bytes: u64, rate: u64) -> Result<(), Duration> {
        let wait = match self.0.get() {
            _ if rate == 0 => MAX_WAIT,
            Some((at, last)) => {
                Duration::from_secs_f64(last as f64 / rate as f64).saturating_sub(elapsed(at))
            }
            None => Duration::ZERO,
        };
        if !wait.is_zero() {
            return Err(wait.min(MAX_WAIT));
        }
        self.0.set(Some((now(), bytes)));
        Ok(())
    }
}

/// Waits until `bytes` may be copied.
pub(super) async fn admit(shard: &Rc<Shard>, bytes: u64) {
    let configured = || {
        shard
            .config()
            .settings_of_kafka
            .get(RATE_SETTING)?
            .parse()
            .ok()
    };
    while let Some(rate) = shard
        .metadata()
        .broker_setting(RATE_SETTING)
        .or_else(configured)
    {
        let query = async move |first: Rc<Shard>| Moves::of(&first).throttle.admit(bytes, rate);
        match shard.on(ShardId(0), query).await {
            Ok(Err(wait)) => sleep(wait).await,
            Ok(Ok(())) | Err(_) => return,
        }
    }
}
