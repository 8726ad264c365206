//! The handler of each inter-broker request.

use std::rc::Rc;

use millrace_replication::Rejection;
use millrace_shard::shard::Shard;
use millrace_shard::shard::services::ServiceFuture;
use millrace_wire::{InterBrokerApi, InterBrokerRequest};

use crate::cluster_queries::QueryEnvelope;
use crate::coordinator::groups::share::peer::ShareRequest;
use crate::inter_broker::handle;
use crate::mirror;
use crate::operations::shared_store::StoreIdRequest;

/// Handles a request and returns the encoded response. The caller has verified that the sender is a
/// broker of this cluster.
#[inline(never)]
pub fn dispatch(
    shard: &Rc<Shard>,
    request: InterBrokerRequest,
) -> ServiceFuture<'_, Result<String, Rejection>> {
    match request.api {
        InterBrokerApi::ShareGroup => Box::pin(handle::<ShareRequest>(shard, request)),
        InterBrokerApi::ClusterQuery => Box::pin(handle::<QueryEnvelope>(shard, request)),
        InterBrokerApi::Mirror => Box::pin(mirror::handle_peer_query(shard, request)),
        InterBrokerApi::StoreId => Box::pin(handle::<StoreIdRequest>(shard, request)),
    }
}
