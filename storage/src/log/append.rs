//! The entry points that append. They do no I/O: `state::append` copies the frame into the append
//! buffer, and the [writer](super::write) stores it.

use super::producer_input::{ProducerInput, TransactionMode};
use super::state::State;
use super::{Appended, Log};
use crate::disk::Disk;
use crate::producers::Guard;
use crate::replica_run::{ReplicaError, ReplicaRun};
use crate::{AppendError, SequenceError};
use bytes::Bytes;
use millrace_model::{ProduceLimits, RecordBatch, Timestamp, TransactionFlow, TransactionMarker};

impl<D: Disk> Log<D> {
    /// Appends one complete frame (header, batch, padding) from a producer, given in any number of
    /// chunks. Validates it, checks the producer state, and assigns the offset and epoch. A
    /// rejected frame leaves the log unchanged. Transactional batches are rejected; use
    /// [`Log::append_transactional`] for those.
    ///
    /// # Errors
    /// [`AppendError`], whose code is returned to the producer.
    pub fn append(&self, now: Timestamp, chunks: &[Bytes]) -> Result<Appended, AppendError> {
        self.append_input(now, ProducerInput::Frame(chunks), TransactionMode::Plain)
    }

    /// Like [`Log::append`], for one record batch without a frame, as Kafka clients send it. The
    /// frame is built around it in the append buffer, so the batch is copied once and read once for
    /// its CRC.
    ///
    /// # Errors
    /// [`AppendError`], whose code is returned to the producer.
    pub fn append_batch(&self, now: Timestamp, batch: &[Bytes]) -> Result<Appended, AppendError> {
        self.append_input(now, ProducerInput::Batch(batch), TransactionMode::Plain)
    }

    /// Like [`Log::append_batch`], without the topic's limits on size and timestamps. It is for
    /// records that the broker has already accepted in another log.
    ///
    /// # Errors
    /// [`AppendError`].
    pub fn append_copy(&self, now: Timestamp, batch: &[Bytes]) -> Result<Appended, AppendError> {
        self.run_append(|state| {
            let limits = ProduceLimits {
                max_message_bytes: usize::MAX,
                timestamp_before_max_ms: i64::MAX,
                timestamp_after_max_ms: i64::MAX,
                ..state.produce_limits
            };
            state.append(
                now,
                ProducerInput::Batch(batch),
                TransactionMode::Plain,
                &limits,
            )
        })
    }

    /// Like [`Log::append`], but the batch may be transactional. A transaction's first batch needs
    /// the guard from its verification; other batches ignore `guard`.
    ///
    /// # Errors
    /// [`AppendError`]. [`SequenceError::NoTransaction`] means that no transaction is open and the
    /// guard is invalid, because a marker arrived before the coordinator's response.
    pub fn append_transactional(
        &self,
        now: Timestamp,
        chunks: &[Bytes],
        guard: Option<Guard>,
    ) -> Result<Appended, AppendError> {
        self.append_input(
            now,
            ProducerInput::Frame(chunks),
            TransactionMode::InTransaction(guard),
        )
    }

    /// Like [`Log::append_transactional`], for a record batch without a frame; see
    /// [`Log::append_batch`].
    ///
    /// # Errors
    /// Same as [`Log::append_transactional`].
    pub fn append_transactional_batch(
        &self,
        now: Timestamp,
        batch: &[Bytes],
        guard: Option<Guard>,
    ) -> Result<Appended, AppendError> {
        self.append_input(
            now,
            ProducerInput::Batch(batch),
            TransactionMode::InTransaction(guard),
        )
    }

    /// Appends a transaction marker. The producer need not have an open transaction here, because
    /// it may have written no records. A duplicate marker has no effect on readers.
    ///
    /// The coordinator discards the transaction once it gets the response, so the caller must wait
    /// until the marker is durable and committed, even if other appends are acknowledged from
    /// memory. See [`Log::durable_end`] and [`Log::flush`].
    ///
    /// # Errors
    /// [`AppendError::Marker`] if the marker is fenced. Any other error is temporary, and the
    /// marker should be resent.
    pub fn append_marker(
        &self,
        now: Timestamp,
        marker: &TransactionMarker,
        version: TransactionFlow,
    ) -> Result<Appended, AppendError> {
        self.run_append(|state| state.append_marker(now, marker, version))
    }

    /// Appends a batch or marker in the current leader epoch, with `appended_at` as its append time.
    /// The topic's limits and the producer's sequence are not checked, because the source has
    /// accepted the batch.
    ///
    /// # Errors
    /// [`AppendError`] if the log accepts nothing now, or has no room for another producer.
    ///
    /// # Panics
    /// If the batch does not start at [`Log::accepted_end`].
    pub fn append_mirrored(
        &self,
        now: Timestamp,
        batch: RecordBatch<'_>,
        appended_at: Timestamp,
    ) -> Result<Appended, AppendError> {
        self.run_append(|state| state.append_mirrored(now, batch, appended_at))
    }

    /// Appends a leader's frames with their offsets, epochs and checksums unchanged. They must
    /// start at [`Log::accepted_end`], and their epochs must not decrease. Producer state and the
    /// epoch cache are updated as on the leader.
    ///
    /// # Errors
    /// [`ReplicaError`]. The frames before the rejected one are appended, as [`Log::accepted_end`]
    /// shows; the rest have no effect.
    pub fn append_replica(&self, now: Timestamp, run: &ReplicaRun) -> Result<(), ReplicaError> {
        let (appended, acknowledged) = {
            let mut state = self.state_mut();
            let before = state.ack_end();
            let appended = state.append_replica(now, run);
            (appended, state.ack_end() != before)
        };
        if acknowledged {
            self.shared.watch.notify();
        }
        appended
    }

    /// Whether a frame of this length is within the limit on pending bytes. If not,
    /// [`Log::changed`] resolves when the caller should check again.
    #[must_use]
    pub fn has_room(&self, len: usize) -> bool {
        let state = self.state();
        state.health.is_latched() || state.has_room(len)
    }

    fn append_input(
        &self,
        now: Timestamp,
        input: ProducerInput<'_>,
        mode: TransactionMode,
    ) -> Result<Appended, AppendError> {
        let appended = self.run_append(|state| {
            let limits = state.produce_limits;
            state.append(now, input, mode, &limits)
        });
        if let Err(AppendError::Sequence(SequenceError::TooManyProducers { .. })) = appended {
            self.shared.storage.producers.warn(&self.name(), now);
        }
        appended
    }

    /// Runs an append, and wakes the waiters if it is acknowledged immediately.
    fn run_append(
        &self,
        append: impl FnOnce(&mut State<D>) -> Result<Appended, AppendError>,
    ) -> Result<Appended, AppendError> {
        let (appended, acknowledged) = {
            let mut state = self.state_mut();
            let before = state.ack_end();
            let appended = append(&mut state)?;
            (appended, state.ack_end() != before)
        };
        if acknowledged {
            self.shared.watch.notify();
        }
        Ok(appended)
    }
}
