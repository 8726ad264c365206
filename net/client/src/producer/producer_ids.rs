//! Provides the producer ids of a session's partitions, with one request for all of them.
//!
//! **Invariant:** a partition gets an id only once, because it starts at sequence 0 with it.

use std::collections::HashSet;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use millrace_model::{LogId, ProducerEpoch, ProducerId};
use millrace_wire::ChannelId;

use crate::{Client, ClientError};

type Identity = (ProducerId, ProducerEpoch);
type Request = Pin<Box<dyn Future<Output = Result<Identity, ClientError>> + Send>>;

#[derive(Default)]
pub(super) struct ProducerIds {
    current: Option<Identity>,
    /// The partitions that have received `current`.
    users: HashSet<LogId>,
    request: Option<Request>,
    waiting: HashSet<ChannelId>,
}

impl ProducerIds {
    /// Returns an id that is new to the partition. If there is none, the channel waits for one.
    pub(super) fn take(&mut self, client: &Client, log: LogId, id: ChannelId) -> Option<Identity> {
        if self.current.is_some() && self.users.insert(log) {
            return self.current;
        }
        self.waiting.insert(id);
        self.request.get_or_insert_with(|| {
            let client = client.without_retries();
            Box::pin(async move { client.init_producer_id().await })
        });
        None
    }

    pub(super) fn forget(&mut self, id: ChannelId) {
        self.waiting.remove(&id);
    }

    /// Returns the waiting channels once their request has ended, with its result.
    pub(super) fn poll(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<(Vec<ChannelId>, Result<(), ClientError>)> {
        let Some(request) = &mut self.request else {
            return Poll::Pending;
        };
        let result = ready!(request.as_mut().poll(cx)).map(|identity| {
            self.current = Some(identity);
            self.users.clear();
        });
        self.request = None;
        Poll::Ready((self.waiting.drain().collect(), result))
    }
}
