//! Charges requests to client quotas.
//!
//! Produced bytes are charged when the request starts; fetched bytes and shard time once they are
//! known. If the client exceeds a quota, the response reports the full throttle time (KIP-219).

use std::cell::Cell;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use millrace_kafka::Request;
use millrace_model::ErrorCode;
use millrace_replication::Rejection;
use millrace_shard::shard::quotas::ClientQuotas;

/// Maximum throttle time for the request time quota, as in Kafka: a slow request is not only the
/// client's fault.
const MAX_REQUEST_THROTTLE: Duration = Duration::from_secs(1);

/// The quota accounting of one request.
#[derive(Debug)]
pub(crate) struct Charge {
    quotas: Rc<ClientQuotas>,
    wait: Cell<Duration>,
    /// Whether the client is over its fetch quota, so that a Fetch returns no records.
    withholds_records: bool,
    /// Whether only a delay can enforce the quota: the request can neither be rejected nor answered empty.
    delays_next: Cell<bool>,
}

impl Charge {
    /// Charges a request of `len` bytes that is about to start.
    pub(super) fn begin(quotas: Rc<ClientQuotas>, request: &Request, len: usize) -> Self {
        let for_time = quotas.time.as_ref().map(|time| time.throttle_time());
        let mut wait = for_time.unwrap_or_default().min(MAX_REQUEST_THROTTLE);
        let (mut withholds_records, mut delays_next) = (false, false);
        match (request, &quotas.produced, &quotas.consumed) {
            (Request::Produce(_), Some(produced), _) => {
                produced.spend(amount(len));
                wait = wait.max(produced.throttle_time());
                delays_next = true;
            }
            (Request::Fetch(_) | Request::ShareFetch(_), _, Some((consumed, _))) => {
                let throttle_time = consumed.throttle_time();
                withholds_records = !throttle_time.is_zero();
                wait = wait.max(throttle_time);
            }
            _ => {}
        }
        Self {
            quotas,
            wait: Cell::new(wait),
            withholds_records,
            delays_next: Cell::new(delays_next),
        }
    }

    /// Returns how long the client must wait until it is within its quotas.
    pub(super) fn wait(&self) -> Duration {
        self.wait.get()
    }

    /// Whether the connection's next request of the same API is held for the whole wait.
    pub(super) fn delays_next(&self) -> bool {
        self.delays_next.get()
    }

    /// Whether a Fetch is answered without records.
    pub(super) fn withholds_records(&self) -> bool {
        self.withholds_records
    }

    /// Returns the maximum bytes of records for one Fetch: one second of quota, which keeps the
    /// following throttle time short. A larger batch is returned alone.
    pub(super) fn max_to_fetch(&self) -> Option<usize> {
        let (_, rate) = self.quotas.consumed.as_ref()?;
        Some(to_integer(*rate))
    }

    /// Charges a Fetch response of `len` bytes.
    pub(super) fn record_fetched(&self, len: usize) {
        if let Some((consumed, _)) = &self.quotas.consumed
            && !self.withholds_records
        {
            consumed.spend(amount(len));
            // Update the shared account now: the meter is dropped with the client's last connection
            // on this shard.
            consumed.throttle_time();
        }
    }

    /// Rejects a topic change while the client is over its mutation quota.
    ///
    /// # Errors
    /// `THROTTLING_QUOTA_EXCEEDED`. Older clients treat this error as fatal: see
    /// [`Self::record_mutations`].
    pub(super) fn admit_mutation(&self) -> Result<(), Rejection> {
        let Some(mutations) = &self.quotas.mutations else {
            return Ok(());
        };
        let throttle_time = mutations.throttle_time();
        if throttle_time.is_zero() {
            return Ok(());
        }
        self.extend_wait(throttle_time);
        let message = format!(
            "controller_mutation_rate is exceeded; retry in {} ms",
            throttle_time.as_millis()
        );
        Err(Rejection::new(ErrorCode::ThrottlingQuotaExceeded, message))
    }

    /// Whether `controller_mutation_rate` applies to the client.
    pub(super) fn limits_mutations(&self) -> bool {
        self.quotas.mutations.is_some()
    }

    /// Charges for created or deleted partitions. A client that does not understand the quota error
    /// is throttled instead.
    pub(super) fn record_mutations(&self, partitions: u32, supports_quota_error: bool) {
        if let Some(mutations) = &self.quotas.mutations {
            mutations.spend(f64::from(partitions));
            if !supports_quota_error {
                self.extend_wait(mutations.throttle_time());
                self.delays_next.set(true);
            }
        }
    }

    fn extend_wait(&self, time: Duration) {
        self.wait.set(self.wait.get().max(time));
    }
}

#[allow(clippy::cast_precision_loss, reason = "frames are shorter than 2^52")]
fn amount(len: usize) -> f64 {
    len as f64
}

#[allow(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "a quota is above zero, and a float that is too large becomes the largest integer"
)]
fn to_integer(rate: f64) -> usize {
    rate as usize
}

/// A future whose polling time is charged to the request time quota.
pub(super) struct Timed {
    charge: Option<Rc<Charge>>,
    work: Pin<Box<dyn Future<Output = ()>>>,
}

impl Timed {
    /// Calls `work` after its memory is allocated, so that a large future is built in place.
    pub(super) fn new<F>(charge: Option<Rc<Charge>>, work: impl FnOnce() -> F) -> Self
    where
        F: Future<Output = ()> + 'static,
    {
        let charge = charge.filter(|charge| charge.quotas.time.is_some());
        let work: Pin<Box<F>> = Box::into_pin(Box::write(Box::new_uninit(), work()));
        Self { charge, work }
    }
}

impl Future for Timed {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let Self { charge, work } = &mut *self;
        timed(charge.as_deref(), || work.as_mut().poll(cx))
    }
}

/// Runs `work` and charges its duration to the request time quota, if there is one.
pub(super) fn timed<T>(charge: Option<&Charge>, work: impl FnOnce() -> T) -> T {
    let Some(time) = charge.and_then(|charge| charge.quotas.time.as_ref()) else {
        return work();
    };
    let started_at = millrace_runtime::now();
    let output = work();
    let percent_scale = 100.0;
    time.spend(millrace_runtime::elapsed(started_at).as_secs_f64() * percent_scale);
    output
}
