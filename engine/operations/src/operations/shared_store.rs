//! Checks that all brokers use the same object store. Their URLs do not show it: a directory may be
//! local to each machine, and one bucket may have several addresses.

use std::rc::Rc;
use std::time::Duration;

use millrace_model::ErrorCode;
use millrace_replication::Rejection;
use millrace_services::ShardServices;
use millrace_services::tiering::document::StoreError;
use millrace_shard::join;
use millrace_shard::shard::Shard;
use millrace_shard::shard::services::ServiceFuture;
use millrace_wire::InterBrokerApi;
use serde::{Deserialize, Serialize};

use crate::inter_broker::{Text, TypedRequest, call_remote};

/// Maximum concurrent queries, and the timeout of each.
const MAX_CONCURRENCY: usize = 32;
const TIMEOUT: Duration = Duration::from_secs(1);

/// Requests the ID of a broker's store, which is empty if the broker has no usable store.
#[derive(Serialize, Deserialize)]
pub(crate) struct StoreIdRequest;

impl TypedRequest for StoreIdRequest {
    type Response = Text;

    const API: InterBrokerApi = InterBrokerApi::StoreId;

    fn timeout(&self) -> Duration {
        TIMEOUT
    }

    fn serve(self, shard: &Rc<Shard>) -> ServiceFuture<'_, Result<Text, Rejection>> {
        Box::pin(async move {
            match shard.tiering().store_id().await {
                Ok(id) => Ok(Text(id.to_string())),
                Err(StoreError::Rejected(_)) => Ok(Text(String::new())),
                Err(StoreError::Unavailable(reason)) => {
                    Err(Rejection::new(ErrorCode::KafkaStorageError, reason))
                }
            }
        })
    }
}

/// Fails if this broker's store is rejected, or an active broker has another one or none. Brokers
/// that do not respond in time are skipped.
pub(crate) async fn check(shard: &Shard) -> Result<(), StoreError> {
    let local_id = shard.tiering().store_id().await?.to_string();
    let others: Vec<_> = {
        let cluster = shard.metadata().cluster();
        let brokers = cluster.brokers().map(|it| it.id);
        brokers
            .filter(|id| *id != shard.broker() && cluster.is_active(*id))
            .collect()
    };
    let local_id = &local_id;
    let queries = others.into_iter().map(|broker| async move {
        let response = call_remote(shard, broker, StoreIdRequest).await;
        matches!(response, Ok(Text(id)) if id != *local_id).then_some(broker)
    });
    match join::all(queries, MAX_CONCURRENCY)
        .await
        .into_iter()
        .flatten()
        .next()
    {
        None => Ok(()),
        Some(broker) => Err(StoreError::Rejected(format!(
            "broker {broker} does not use the same store as broker {}; give every broker the same \
             remote.storage.url, and put a directory on a shared file system",
            shard.broker()
        ))),
    }
}
