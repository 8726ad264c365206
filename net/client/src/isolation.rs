//! What consumers see of transactions.

use millrace_model::{LogId, Offset};
use millrace_wire::OffsetSpec;

use crate::{Client, ClientError};

/// What consumers see of transactions: Kafka's `isolation.level`. [`Client::with_isolation_level`] chooses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum IsolationLevel {
    /// Records of committed transactions and of none. Reading waits at the first record of an open transaction.
    #[default]
    ReadCommitted,
    /// Every record as soon as it is replicated, whatever becomes of its transaction.
    ReadUncommitted,
}

impl Client {
    /// Where a consumer of this client would begin.
    pub(crate) async fn start_at(&self, log: LogId, at: OffsetSpec) -> Result<Offset, ClientError> {
        Ok(match self.isolation_level() {
            IsolationLevel::ReadCommitted => self.list_offset(log, at).await?.offset,
            IsolationLevel::ReadUncommitted => self.consume_stream(log, at).await?.1.start,
        })
    }
}
