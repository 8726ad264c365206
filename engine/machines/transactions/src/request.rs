//! Requests to the coordinator, independent of the wire protocol, and their stateless validation.

use millrace_model::ErrorCode;

use crate::{Flow, ListFilter, Outcome, Partitions, Producer, TransactionSettings};

/// Maximum bytes of a transactional id or topic name. The log and the Kafka protocol both use
/// 16-bit lengths.
const MAX_NAME_LEN: usize = i16::MAX as usize;

/// A request to the coordinator of the id it names.
#[derive(Clone, Debug, PartialEq)]
pub enum Request {
    /// InitProducerId. Returns [`crate::Response::Initialized`].
    Init(InitProducer),
    /// Adds partitions: for AddPartitionsToTxn, for AddOffsetsToTxn (with the group's partition of
    /// `__consumer_offsets`), or for a partition leader or group coordinator in TV2. Returns
    /// [`crate::Response::Added`].
    Add(AddPartitions),
    /// A leader verifies that the client has added these partitions. Returns
    /// [`crate::Response::Verified`].
    Verify(AddPartitions),
    /// EndTxn. Returns [`crate::Response::Ended`].
    End(EndTransaction),
    /// Lists this coordinator's transactions. Returns [`crate::Response::Listed`].
    List(ListFilter),
    /// Describes one transaction. Returns [`crate::Response::Described`].
    Describe {
        /// The transactional id.
        transactional_id: String,
    },
}

/// An InitProducerId request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InitProducer {
    /// The transactional id, or `None` for a producer that is only idempotent, which any
    /// coordinator can serve.
    pub transactional_id: Option<String>,
    /// The transaction timeout, counted from when its first partition is added.
    pub timeout_ms: i32,
    /// The producer's current id and epoch (KIP-360), or [`Producer::NONE`].
    pub producer: Producer,
}

/// A request to add partitions to a transaction, or to verify that they were added.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AddPartitions {
    /// The transactional id.
    pub transactional_id: String,
    /// The producer.
    pub producer: Producer,
    /// The partitions.
    pub partitions: Partitions,
}

/// An EndTxn request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EndTransaction {
    /// The transactional id.
    pub transactional_id: String,
    /// The producer.
    pub producer: Producer,
    /// Commit or abort.
    pub outcome: Outcome,
    /// The flow, determined by the request version.
    pub flow: Flow,
}

impl Request {
    /// Returns the transactional id, or `None` for a listing or a non-transactional producer.
    #[must_use]
    pub fn transactional_id(&self) -> Option<&str> {
        match self {
            Self::Init(request) => request.transactional_id.as_deref(),
            Self::Add(request) | Self::Verify(request) => Some(&request.transactional_id),
            Self::End(request) => Some(&request.transactional_id),
            Self::Describe { transactional_id } => Some(transactional_id),
            Self::List(_) => None,
        }
    }

    /// Checks everything that does not depend on the id's state.
    pub(crate) fn check(&self, settings: &TransactionSettings) -> Result<(), ErrorCode> {
        if let Self::Init(init) = self
            && (init.producer.id == Producer::NONE.id)
                != (init.producer.epoch == Producer::NONE.epoch)
        {
            return Err(ErrorCode::InvalidRequest);
        }
        let Some(id) = self.transactional_id() else {
            return Ok(());
        };
        if id.is_empty() || id.len() > MAX_NAME_LEN {
            return Err(ErrorCode::InvalidRequest);
        }
        match self {
            Self::Init(init) if !is_valid_timeout(init.timeout_ms, settings) => {
                Err(ErrorCode::InvalidTransactionTimeout)
            }
            Self::Add(add) if !fits_in_a_record(&add.partitions) => Err(ErrorCode::InvalidRequest),
            _ => Ok(()),
        }
    }
}

/// Returns whether the topic names fit in a record and the partition numbers in 31 bits.
fn fits_in_a_record(partitions: &Partitions) -> bool {
    partitions
        .iter()
        .all(|(topic, at)| topic.len() <= MAX_NAME_LEN && i32::try_from(at).is_ok())
}

fn is_valid_timeout(timeout_ms: i32, settings: &TransactionSettings) -> bool {
    let timeout_ms = u32::try_from(timeout_ms);
    timeout_ms.is_ok_and(|timeout| (1..=settings.max_timeout_ms).contains(&timeout))
}
