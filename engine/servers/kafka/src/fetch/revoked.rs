//! Authorizes a Fetch again if the ACLs changed while it waited for records.

use millrace_operations::operations::names::{self, Operation};
use millrace_operations::operations::{Caller, Permissions};
use millrace_shard::shard::Shard;

use super::result::PartitionResult;
use super::subscription::Subscription;
use crate::context::RequestContext;

/// Replaces the results that the client may no longer read with errors. Costs one comparison if the
/// ACLs are unchanged.
pub(super) fn withhold(
    shard: &Shard,
    context: &RequestContext,
    subscription: &Subscription,
    results: &mut [PartitionResult],
) {
    if shard.access().has_rules(context.rules.as_ref()) {
        return;
    }
    let rules = shard.access().rules();
    let caller = Caller {
        permissions: rules.as_deref().map(Permissions::uncached),
        ..context.caller()
    };
    for result in results {
        let topic = subscription.slot(result.at).topic.topic_ref();
        if let Err(rejection) = names::find_authorized(shard, &caller, Operation::Read, topic) {
            *result = PartitionResult::rejected(result.at, rejection.code);
        }
    }
}
