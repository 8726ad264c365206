//! Finds the offset from which all in-sync replicas have a log on disk. It becomes the log start
//! offset when tiered storage is switched off.

use std::time::Duration;

use futures_lite::future::or;
use millrace_macros::boxed;
use millrace_model::{BrokerId, LogId, Offset, ShardCount};
use millrace_runtime::sleep;
use millrace_shard::partition::Partition;
use millrace_wire::{TransactionRequest, TransactionResponse};

use super::Tiering;

/// Timeout for one request to a follower.
const TIMEOUT: Duration = Duration::from_secs(2);

impl Tiering<'_> {
    /// Returns the highest local start offset in the ISR, or `None` if a replica may still evict
    /// segments or does not respond.
    #[boxed]
    pub async fn highest_local_start(&self, partition: &Partition) -> Option<Offset> {
        let log = partition.id();
        let in_sync = || {
            self.shard
                .metadata()
                .partition(log)
                .ok()
                .map(|state| state.in_sync)
        };
        let replicas = in_sync()?;
        let mut highest = self.final_local_start(log).await?;
        for follower in replicas.iter().filter(|it| **it != self.shard.broker()) {
            highest = highest.max(self.local_start_of(*follower, log).await?);
        }
        (in_sync()? == replicas).then_some(highest)
    }

    /// Returns the local start offset of this broker's replica, once it has stopped evicting.
    #[boxed]
    pub async fn final_local_start(&self, log: LogId) -> Option<Offset> {
        self.shard
            .open_partition(log)?
            .log()
            .final_local_start()
            .await
    }

    async fn local_start_of(self, broker: BrokerId, log: LogId) -> Option<Offset> {
        let shards = ShardCount::new(self.shard.metadata().cluster().broker(broker)?.shards)?;
        let request = TransactionRequest::LocalStart { log };
        let response =
            self.shard
                .relays()
                .send_transaction_request(broker, log.shard(shards), request);
        let timeout = async {
            sleep(TIMEOUT).await;
            None
        };
        match or(async { response.await.ok() }, timeout).await? {
            TransactionResponse::LocalStart(start) => start,
            _ => None,
        }
    }
}
