//! Consumer isolation levels.

use millrace_model::{LogId, Offset};
use millrace_wire::OffsetSpec;

use crate::{Client, ClientError};

/// Controls which transactional records consumers see, like Kafka's `isolation.level`. Set it with
/// [`Client::with_isolation_level`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum IsolationLevel {
    /// Committed and non-transactional records. Reading blocks at the first record of an open
    /// transaction.
    #[default]
    ReadCommitted,
    /// Every record as soon as it is replicated, regardless of its transaction's outcome.
    ReadUncommitted,
}

impl Client {
    /// Returns the offset at which a consumer of this client would start.
    pub(crate) async fn start_at(&self, log: LogId, at: OffsetSpec) -> Result<Offset, ClientError> {
        Ok(match self.isolation_level() {
            IsolationLevel::ReadCommitted => self.list_offset(log, at).await?.offset,
            IsolationLevel::ReadUncommitted => self.consume_stream(log, at).await?.1.start,
        })
    }
}
