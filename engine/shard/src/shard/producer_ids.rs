//! Allocates ids for idempotent producers from blocks that the controller assigns.

use std::cell::Cell;

use millrace_macros::boxed;
use millrace_model::ProducerId;
use millrace_replication::Rejection;
use millrace_replication::cluster::{Command, CommandResult};

use super::Shard;

/// The unused part of this shard's block.
#[derive(Default)]
pub(super) struct ProducerIds {
    next: Cell<i64>,
    remaining: Cell<u32>,
}

impl ProducerIds {
    fn take(&self) -> Option<ProducerId> {
        let remaining = self.remaining.get().checked_sub(1)?;
        self.remaining.set(remaining);
        let id = self.next.get();
        self.next.set(id + 1);
        Some(ProducerId(id))
    }

    fn refill(&self, first: ProducerId, count: u32) {
        self.next.set(first.0);
        self.remaining.set(count);
    }
}

impl Shard {
    /// Allocates a producer id that has never been used.
    #[boxed]
    pub async fn producer_id(&self) -> Result<ProducerId, Rejection> {
        loop {
            // A block from before the restore of a cluster may repeat the IDs of that cluster.
            let lowest = self.metadata.cluster().lowest_producer_id();
            if let Some(id) = self.producer_ids.take().filter(|id| id.0 >= lowest.0) {
                return Ok(id);
            }
            // Concurrent callers each get a block, and part of one is wasted.
            let (first, count) = self.producer_id_block().await?;
            self.producer_ids.refill(first, count);
        }
    }

    /// Requests a block of unused producer ids. Returns the first id and the count.
    #[boxed]
    pub async fn producer_id_block(&self) -> Result<(ProducerId, u32), Rejection> {
        let command = Command::AllocateProducerIds {
            broker: self.broker(),
            epoch: self.broker_epoch()?,
        };
        match self.controller.propose(command).await? {
            CommandResult::ProducerIds { first, count } => Ok((first, count)),
            _ => Ok((ProducerId::NONE, 0)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_block_is_used_once_and_not_exceeded() {
        let ids = ProducerIds::default();
        assert_eq!(ids.take(), None);
        ids.refill(ProducerId(1_000), 2);
        let allocated = [ids.take(), ids.take(), ids.take()];
        assert_eq!(
            allocated,
            [Some(ProducerId(1_000)), Some(ProducerId(1_001)), None]
        );
    }
}
