//! The client's connection pool, with one link per broker shard in use. It also chooses the broker
//! for requests that any broker can serve.

use std::collections::HashMap;
use std::future::{Future, poll_fn};
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Poll;
use std::time::Duration;

use millrace_model::{ErrorCode, LogId};
use millrace_wire::{Request, Response};

use crate::directory::ShardAddress;
use crate::link::{Link, Shared};
use crate::runtime::{Either, race};
use crate::{ClientError, control};

/// Delay after which a request is also sent to another broker. This is many times the round trip of
/// any cluster network, and short compared with a leader failover.
const HEDGE_AFTER: Duration = Duration::from_millis(250);

/// All links of a client. Dropping it closes them.
#[derive(Debug)]
pub(crate) struct Links {
    shared: Arc<Shared>,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    /// The link that responded last, used for requests that any shard can serve.
    last_responder: Arc<Link>,
    /// Fallback links to other brokers, not tied to a shard.
    others: Vec<Arc<Link>>,
    by_address: HashMap<ShardAddress, Arc<Link>>,
}

impl Drop for Links {
    fn drop(&mut self) {
        self.all().iter().for_each(|link| link.close());
    }
}

impl Links {
    /// Connects to the first bootstrap broker that responds, or to the address in the options if
    /// there is no bootstrap list.
    pub(crate) async fn connect(shared: Arc<Shared>) -> Result<Self, ClientError> {
        let last_responder = match shared.bootstrap.is_empty() {
            true => connect_to(&shared, shared.options.broker).await?,
            false => connect_to_bootstrap(&shared, &[]).await?,
        };
        let state = State {
            last_responder,
            others: Vec::new(),
            by_address: HashMap::new(),
        };
        Ok(Self {
            shared,
            state: Mutex::new(state),
        })
    }

    pub(crate) fn shared(&self) -> &Arc<Shared> {
        &self.shared
    }

    /// Returns all links created so far.
    pub(crate) fn all(&self) -> Vec<Arc<Link>> {
        let state = self.state();
        let links = state.by_address.values().chain(&state.others);
        links.chain([&state.last_responder]).cloned().collect()
    }

    /// Returns the link to the leader's shard for a partition. If the leader is unknown, returns
    /// the link to the matching shard of the current broker, which will report the leader.
    pub(crate) fn of(&self, log: LogId) -> Arc<Link> {
        let mut state = self.state();
        let address = {
            let cache = self.shared.metadata_cache();
            let fallback = || cache.address_at(state.last_responder.broker()?, log);
            cache.leader_address(log).or_else(fallback)
        };
        match address {
            Some(address) => self.link_to(&mut state, address),
            None => Arc::clone(&state.last_responder),
        }
    }

    /// Returns the link to a broker's shard.
    pub(crate) fn at(&self, address: ShardAddress) -> Arc<Link> {
        self.link_to(&mut self.state(), address)
    }

    fn link_to(&self, state: &mut State, address: ShardAddress) -> Arc<Link> {
        let State {
            last_responder,
            by_address,
            ..
        } = state;
        let link = by_address.entry(address).or_insert_with(|| {
            // Reuse the general link if it is connected to this shard.
            let is_same_shard = last_responder.broker() == Some(address.broker)
                && last_responder.shard() == Some(address.shard);
            match is_same_shard && last_responder.addr() == address.addr {
                true => Arc::clone(last_responder),
                false => Arc::new(Link::to(Arc::clone(&self.shared), address)),
            }
        });
        Arc::clone(link)
    }

    /// Sends a request that any broker can serve. An idempotent request is also sent to a second
    /// broker if the first is slow, and to each broker in turn if connections break.
    pub(crate) async fn request(&self, request: &Request) -> Result<Response, ClientError> {
        let candidates = self.candidates();
        let result = match control::is_idempotent(request) {
            true => hedged(&self.shared, &candidates, request).await,
            false => try_in_order(&candidates, request).await,
        };
        let (link, response) = match result {
            Ok((link, response)) => (Arc::clone(link), response),
            // The request was not sent. The bootstrap names may now resolve to other addresses.
            Err(error @ ClientError::Connect { .. }) => {
                let tried_addrs: Vec<_> = candidates.iter().map(|link| link.addr()).collect();
                let Ok(link) = connect_to_bootstrap(&self.shared, &tried_addrs).await else {
                    return Err(error);
                };
                let found = [link];
                let (link, response) = try_in_order(&found, request).await?;
                (Arc::clone(link), response)
            }
            Err(error) => return Err(error),
        };
        let mut state = self.state();
        if !Arc::ptr_eq(&state.last_responder, &link) {
            let before = std::mem::replace(&mut state.last_responder, Arc::clone(&link));
            state.others.retain(|other| !Arc::ptr_eq(other, &link));
            state.others.push(before);
        }
        Ok(response)
    }

    /// Returns the link that responded last.
    pub(crate) fn last_responder(&self) -> Arc<Link> {
        Arc::clone(&self.state().last_responder)
    }

    /// Returns the link that responded last, followed by one to each other serving broker.
    pub(crate) fn candidates(&self) -> Vec<Arc<Link>> {
        let serving = self.shared.metadata_cache().serving();
        let mut state = self.state();
        let mut candidates = vec![Arc::clone(&state.last_responder)];
        for (broker, addr) in serving {
            if state.last_responder.broker() == Some(broker) {
                continue;
            }
            let existing = state.others.iter().find(|link| link.addr() == addr);
            let link = existing.cloned().unwrap_or_else(|| {
                let link = Arc::new(Link::new(Arc::clone(&self.shared), addr));
                state.others.push(Arc::clone(&link));
                link
            });
            candidates.push(link);
        }
        candidates
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

async fn connect_to(shared: &Arc<Shared>, addr: SocketAddr) -> Result<Arc<Link>, ClientError> {
    let link = Arc::new(Link::new(Arc::clone(shared), addr));
    link.connection().await?;
    Ok(link)
}

/// Connects to the first bootstrap broker that responds, skipping the addresses in `tried`.
async fn connect_to_bootstrap(
    shared: &Arc<Shared>,
    tried: &[SocketAddr],
) -> Result<Arc<Link>, ClientError> {
    let mut failed = ClientError::Closed;
    for broker in &shared.bootstrap {
        let addresses = match broker.resolve().await {
            Ok(addresses) => addresses,
            Err(error) => {
                failed = more_actionable(failed, error);
                continue;
            }
        };
        for addr in addresses.into_iter().filter(|addr| !tried.contains(addr)) {
            match connect_to(shared, addr).await {
                Ok(link) => return Ok(link),
                Err(error) => failed = more_actionable(failed, error),
            }
        }
    }
    Err(failed)
}

/// Returns the more actionable of two errors, or the first if they are equally useful.
fn more_actionable(before: ClientError, now: ClientError) -> ClientError {
    let is_unreachable = |error: &ClientError| {
        matches!(
            error,
            ClientError::Connect { .. } | ClientError::UnknownHost { .. }
        )
    };
    match before {
        ClientError::Closed => now,
        before if is_unreachable(&before) && !is_unreachable(&now) => now,
        before => before,
    }
}

type RequestResult<'a> = Result<(&'a Arc<Link>, Response), ClientError>;

/// Returns whether another broker may succeed, because this one is unreachable or cut off from its
/// cluster.
fn should_try_other_broker(error: &ClientError) -> bool {
    match error {
        ClientError::Connect { .. }
        | ClientError::Disconnected { .. }
        | ClientError::TimedOut { .. } => true,
        ClientError::Broker { code, .. } => *code == ErrorCode::NotLeaderOrFollower,
        _ => false,
    }
}

/// Tries the candidates in order, moving on only if the request was not sent.
async fn try_in_order<'a>(candidates: &'a [Arc<Link>], request: &Request) -> RequestResult<'a> {
    let mut last = ClientError::Closed;
    for link in candidates {
        match link.connection().await {
            Ok(_) => return Ok((link, control::request(link, request).await?)),
            Err(error) => last = error,
        }
    }
    Err(last)
}

/// Sends to the first candidate, and also to the others if it is slow or its connection breaks.
fn hedged<'a>(
    shared: &'a Shared,
    candidates: &'a [Arc<Link>],
    request: &'a Request,
) -> Pin<Box<dyn Future<Output = RequestResult<'a>> + Send + 'a>> {
    Box::pin(async move {
        let Some((link, others)) = candidates.split_first() else {
            return Err(ClientError::Closed);
        };
        let mut first = pin!(async {
            let response = control::request(link, request).await?;
            Ok((link, response))
        });
        if others.is_empty() {
            return first.await;
        }
        let silent = shared.runtime.sleep(HEDGE_AFTER);
        match race(first.as_mut(), silent).await {
            Either::Left(Err(error)) if should_try_other_broker(&error) => {
                hedged(shared, others, request).await
            }
            Either::Left(result) => result,
            Either::Right(()) => first_final_result(first, hedged(shared, others, request)).await,
        }
    })
}

/// Returns the first result that is not a reason to try another broker, or the last error if both
/// are.
async fn first_final_result<'a>(
    first: impl Future<Output = RequestResult<'a>>,
    second: impl Future<Output = RequestResult<'a>>,
) -> RequestResult<'a> {
    let (mut first, mut second) = (pin!(first), pin!(second));
    let mut has_ended = [false; 2];
    poll_fn(|cx| {
        for at in 0..2 {
            if has_ended[at] {
                continue;
            }
            let polled = match at {
                0 => first.as_mut().poll(cx),
                _ => second.as_mut().poll(cx),
            };
            match polled {
                Poll::Ready(Err(error)) if should_try_other_broker(&error) => {
                    has_ended[at] = true;
                    if has_ended == [true; 2] {
                        return Poll::Ready(Err(error));
                    }
                }
                Poll::Ready(result) => return Poll::Ready(result),
                Poll::Pending => {}
            }
        }
        Poll::Pending
    })
    .await
}
