//! Checks that all brokers use the same object store. Their URLs do not show it: a directory may be
//! local to each machine, and one bucket may have several addresses.

use std::time::Duration;

use futures_lite::future::or;
use millrace_model::{ErrorCode, ShardId};
use millrace_replication::Refusal;
use millrace_runtime::sleep;
use millrace_shard::join;
use millrace_shard::shard::Shard;
use millrace_shard::shard::tiering::document::StoreError;
use millrace_wire::{Request, Response};

/// Maximum concurrent queries, and the timeout of each.
const AT_A_TIME: usize = 32;
const TIMEOUT: Duration = Duration::from_secs(1);

/// The `Observe` path of the query.
pub(crate) const PATH: &str = "/store-id";

/// Fails if this broker's store is refused, or an active broker has another one or none. Brokers
/// that do not respond in time are skipped.
pub(crate) async fn check(shard: &Shard) -> Result<(), StoreError> {
    let own = shard.store_id().await?.to_string();
    let others: Vec<_> = {
        let cluster = shard.metadata().cluster();
        let brokers = cluster.brokers().map(|it| it.id);
        brokers
            .filter(|id| *id != shard.broker() && cluster.is_active(*id))
            .collect()
    };
    let (own, request) = (
        &own,
        &Request::Observe {
            path: PATH.to_owned(),
        },
    );
    let queries = others.into_iter().map(|broker| {
        let differs = async move {
            let response = shard.peers()?.call(broker, ShardId(0), request).await;
            matches!(response, Ok(Response::Text(id)) if id != *own).then_some(broker)
        };
        or(differs, async {
            sleep(TIMEOUT).await;
            None
        })
    });
    match join::all(queries, AT_A_TIME)
        .await
        .into_iter()
        .flatten()
        .next()
    {
        None => Ok(()),
        Some(broker) => Err(StoreError::Refused(format!(
            "broker {broker} does not use the same store as broker {}; give every broker the same \
             remote.storage.url, and put a directory on a shared file system",
            shard.broker()
        ))),
    }
}

/// Returns the ID of this broker's store, or an empty text if it has no usable one.
pub(crate) async fn answer(shard: &Shard) -> Result<String, Refusal> {
    match shard.store_id().await {
        Ok(id) => Ok(id.to_string()),
        Err(StoreError::Refused(_)) => Ok(String::new()),
        Err(StoreError::Unavailable(why)) => Err(Refusal::new(ErrorCode::KafkaStorageError, why)),
    }
}
