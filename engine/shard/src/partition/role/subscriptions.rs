//! What a replica keeps beside its state machine while it leads.

use std::cell::{Ref, RefCell};
use std::rc::Rc;

use millrace_model::BrokerId;
use millrace_replication::partition::SessionId;
use millrace_runtime::collections::HashMap;

use crate::partition::replicas::FollowerStream;

/// The latest session of each follower, and the stream that serves it.
///
/// **Invariant:** a session is replaced only by a later one.
#[derive(Default)]
pub(super) struct Subscriptions(RefCell<HashMap<BrokerId, (SessionId, Rc<FollowerStream>)>>);

impl Subscriptions {
    /// Records a session. Returns `false` if the follower already has this one or a later one.
    pub(super) fn subscribe(
        &self,
        follower: BrokerId,
        session: SessionId,
        stream: &Rc<FollowerStream>,
    ) -> bool {
        let mut all = self.0.borrow_mut();
        let is_later = all
            .get(&follower)
            .is_none_or(|(current, _)| *current < session);
        if is_later {
            all.insert(follower, (session, Rc::clone(stream)));
        }
        is_later
    }

    /// Removes and returns a follower's session, if `stream` serves it.
    pub(super) fn remove(
        &self,
        follower: BrokerId,
        stream: &Rc<FollowerStream>,
    ) -> Option<SessionId> {
        let mut all = self.0.borrow_mut();
        all.get(&follower)
            .filter(|(_, current)| Rc::ptr_eq(current, stream))?;
        all.remove(&follower).map(|(session, _)| session)
    }

    pub(super) fn clear(&self) {
        self.0.borrow_mut().clear();
    }

    /// Returns the stream of a session, unless the session has ended.
    pub(super) fn stream(
        &self,
        follower: BrokerId,
        session: SessionId,
    ) -> Option<Ref<'_, Rc<FollowerStream>>> {
        let stream = Ref::filter_map(self.0.borrow(), |all| {
            let (current, stream) = all.get(&follower)?;
            (*current == session).then_some(stream)
        });
        stream.ok()
    }

    pub(super) fn for_each(&self, mut visit: impl FnMut(BrokerId, SessionId, &FollowerStream)) {
        for (follower, (session, stream)) in self.0.borrow().iter() {
            visit(*follower, *session, stream);
        }
    }
}
