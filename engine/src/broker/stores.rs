//! Opens the configured object stores and gives each shard its handles.

use std::rc::Rc;
use std::sync::Arc;

use millrace_shard::shard::stores::{StoreQuotas, Stores};
use millrace_tier::Bucket;

/// The object stores of a broker.
#[derive(Clone, Default)]
pub(crate) struct SharedStores {
    quotas: Arc<StoreQuotas>,
}

impl SharedStores {
    /// Returns a shard's handles. The simulator supplies the cluster's store as `own`.
    pub(super) fn for_shard(self, own: Option<Rc<dyn Bucket>>) -> Stores {
        Stores {
            own,
            quotas: self.quotas,
            ..Stores::default()
        }
    }
}
