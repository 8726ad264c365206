//! The whole cluster, for people who have reached one broker of it.
//!
//! Where this broker has no replica, or does not coordinate a group, the one that has or does is asked, over the connections that brokers
//! have among themselves. No answer passes through a second broker.
//!
//! | file | what is in it |
//! | --- | --- |
//! | `question` | what is asked, as it travels |
//! | `answer` | the other end |
//! | `groups`, `records` | groups and partitions, wherever they are |
//!
//! **Invariant:** a question says for whom it is, and who answers applies that person's rights, as if he had come himself.
//! **Invariant:** a broker that does not answer costs one request a second. From then on it is named at once, and tried beside, until it
//! is back; nobody tries it when nobody asks.

mod answer;
mod groups;
mod question;
mod records;

use std::cell::RefCell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use futures_lite::future::or;
use millrace_controller::QUIC_LISTENER;
use millrace_model::{BrokerId, ErrorCode, LogId, ShardId};
use millrace_replication::Refusal;
use millrace_replication::cluster::BrokerState;
use millrace_runtime::collections::HashMap;
use millrace_runtime::sleep;
use millrace_wire::{Request, Response};
use serde::de::DeserializeOwned;

use crate::join;
use crate::operations::{Caller, Who};
use crate::shard::Shard;
use crate::shard::pace::beside;

pub(crate) use answer::answer;
pub(crate) use question::{AboutBroker, AboutTopic, Partition, Question};
use question::{Asked, PATH, Told, refusal};

/// A broker whose answer is at hand gives it in this time, or is in trouble.
const QUICK: Duration = Duration::from_secs(1);

/// Some of what a broker tells of itself it has to watch for a second.
const WATCHED: Duration = Duration::from_secs(5);

/// What has to be read from a device may take so long.
const READ_TIMEOUT: Duration = Duration::from_secs(30);

/// A broker that is away is tried again after this time.
const PAUSE: Duration = Duration::from_secs(2);

/// Where a broker has its console unless somebody says otherwise.
const CONSOLE: &str = "127.0.0.1:9645";

/// Brokers that are asked at a time.
const AT_A_TIME: usize = 32;

/// See the module's documentation.
pub(crate) struct Neighbours {
    shard: Rc<Shard>,
    away: RefCell<HashMap<BrokerId, Away>>,
}

/// A broker that has not answered.
struct Away {
    why: Refusal,
    since: Instant,
    is_tried: bool,
}

/// A broker whose part is missing.
#[derive(Clone, Debug)]
pub(crate) struct Unheard {
    pub(crate) broker: BrokerId,
    pub(crate) why: String,
    /// Whether it does not answer at all.
    pub(crate) is_away: bool,
}

/// What some brokers say, and who says nothing.
pub(crate) type Heard<A> = (Vec<(BrokerId, A)>, Vec<Unheard>);

impl Neighbours {
    pub(crate) fn new(shard: &Rc<Shard>) -> Rc<Self> {
        Rc::new(Self {
            shard: Rc::clone(shard),
            away: RefCell::default(),
        })
    }

    /// All brokers but this one.
    pub(crate) fn others(&self) -> Vec<BrokerId> {
        let cluster = self.shard.metadata().cluster();
        let others = cluster.brokers().map(|broker| broker.id);
        others.filter(|id| *id != self.shard.broker()).collect()
    }

    /// What this broker tells of itself, as others would hear it.
    pub(crate) async fn own(&self) -> Result<AboutBroker, Refusal> {
        answer::about(&self.shard).await
    }

    /// Asks some brokers the same.
    pub(crate) async fn ask_all<A: DeserializeOwned + Send + 'static>(
        self: &Rc<Self>,
        caller: &Caller<'_>,
        brokers: Vec<BrokerId>,
        question: &Question,
    ) -> Heard<A> {
        self.ask_each(caller, brokers.into_iter().map(|it| (it, question.clone())))
            .await
    }

    /// Asks each of some brokers something of its own.
    pub(crate) async fn ask_each<A: DeserializeOwned + Send + 'static>(
        self: &Rc<Self>,
        caller: &Caller<'_>,
        questions: impl IntoIterator<Item = (BrokerId, Question)>,
    ) -> Heard<A> {
        let asked = questions.into_iter().map(|(broker, question)| async move {
            (broker, self.ask(caller, broker, &question).await)
        });
        let (mut heard, mut unheard) = (Vec::new(), Vec::new());
        for (broker, told) in join::all(asked, AT_A_TIME).await {
            match told {
                Ok(told) => heard.push((broker, told)),
                Err(refusal) => unheard.push(Unheard {
                    broker,
                    is_away: is_away(refusal.code),
                    why: refusal.message,
                }),
            }
        }
        (heard, unheard)
    }

    /// Asks another broker.
    ///
    /// # Errors
    /// Its refusal; `BROKER_NOT_AVAILABLE` or `REQUEST_TIMED_OUT` where it does not answer, `UNSUPPORTED_VERSION` where its release does not.
    pub(crate) async fn ask<A: DeserializeOwned + Send + 'static>(
        self: &Rc<Self>,
        caller: &Caller<'_>,
        broker: BrokerId,
        question: &Question,
    ) -> Result<A, Refusal> {
        self.check_there(broker)?;
        let asked = Asked {
            user: match caller.who {
                Who::User(user) => Some(user.as_str().to_owned()),
                Who::Anonymous | Who::Broker(_) => None,
            },
            address: caller.address,
            question,
        };
        let asked = serde_json::to_string(&asked).expect("questions have names as keys");
        let timeout = match question.is_quick() {
            true => QUICK,
            false => READ_TIMEOUT,
        };
        let path = format!("{PATH}{asked}");
        match self.send(broker, &Request::Observe { path }, timeout).await {
            Ok(Response::Text(text)) => match parse(text).await {
                Ok(Told::Answer(answer)) => Ok(answer),
                Ok(Told::Refused { code, message }) => Err(refusal(code, message)),
                Err(_) => Err(self.older(broker)),
            },
            // So answers a release that does not know such questions, or not this one.
            Err(refusal) if refusal.code == ErrorCode::InvalidRequest => Err(self.older(broker)),
            Err(refusal) => Err(refusal),
            Ok(_) => Err(self.older(broker)),
        }
    }

    /// What a broker tells of itself at a path that all releases know.
    ///
    /// # Errors
    /// As [`Neighbours::ask`].
    pub(crate) async fn observed(
        self: &Rc<Self>,
        broker: BrokerId,
        path: &str,
    ) -> Result<String, Refusal> {
        self.check_there(broker)?;
        let path = path.to_owned();
        match self
            .send(broker, &Request::Observe { path }, WATCHED)
            .await?
        {
            Response::Text(text) => Ok(text),
            _ => Err(self.older(broker)),
        }
    }

    async fn send(
        self: &Rc<Self>,
        broker: BrokerId,
        request: &Request,
        timeout: Duration,
    ) -> Result<Response, Refusal> {
        let late = async {
            sleep(timeout).await;
            let message = format!("broker {broker} does not answer");
            Err(Refusal::new(ErrorCode::RequestTimedOut, message))
        };
        let Some(peers) = self.shard.peers() else {
            let message = format!("broker {broker} is not known");
            return Err(Refusal::new(ErrorCode::BrokerNotAvailable, message));
        };
        // One that does not let itself be reached is found out soon, whatever it is asked.
        let reached = async {
            let reached = peers.connection(broker, ShardId(0)).await;
            reached
                .map(drop)
                .map_err(|error| Refusal::new(ErrorCode::BrokerNotAvailable, error.to_string()))
        };
        let too_far = async {
            sleep(QUICK).await;
            let message = format!("broker {broker} does not answer");
            Err(Refusal::new(ErrorCode::BrokerNotAvailable, message))
        };
        let answer = match or(reached, too_far).await {
            Ok(()) => or(peers.ask(broker, ShardId(0), request), late).await,
            Err(refusal) => Err(refusal),
        };
        if let Err(why) = &answer
            && is_away(why.code)
        {
            let away = Away {
                why: why.clone(),
                since: millrace_runtime::now(),
                is_tried: false,
            };
            self.away.borrow_mut().insert(broker, away);
        }
        answer
    }

    /// Refuses to wait for a broker that is known to be away.
    fn check_there(self: &Rc<Self>, broker: BrokerId) -> Result<(), Refusal> {
        let state = {
            let cluster = self.shard.metadata().cluster();
            cluster.broker(broker).map(|broker| broker.state)
        };
        if state.is_none_or(|state| state == BrokerState::Fenced) {
            self.away.borrow_mut().remove(&broker);
            let message = format!("broker {broker} is away");
            return Err(Refusal::new(ErrorCode::BrokerNotAvailable, message));
        }
        let mut all = self.away.borrow_mut();
        let Some(away) = all.get_mut(&broker) else {
            return Ok(());
        };
        if !away.is_tried && millrace_runtime::elapsed(away.since) >= PAUSE {
            away.is_tried = true;
            self.shard.spawn(Rc::clone(self).try_again(broker));
        }
        Err(away.why.clone())
    }

    async fn try_again(self: Rc<Self>, broker: BrokerId) {
        let reached = match self.shard.peers() {
            Some(peers) => peers.connection(broker, ShardId(0)).await.is_ok(),
            None => false,
        };
        let mut all = self.away.borrow_mut();
        match reached {
            true => drop(all.remove(&broker)),
            false => {
                if let Some(away) = all.get_mut(&broker) {
                    (away.since, away.is_tried) = (millrace_runtime::now(), false);
                }
            }
        }
    }

    /// A broker of another release has a console of its own, at the usual place unless somebody has chosen another.
    fn older(&self, broker: BrokerId) -> Refusal {
        let host = {
            let cluster = self.shard.metadata().cluster();
            let known = cluster.broker(broker);
            let endpoint = known.and_then(|broker| broker.endpoint(QUIC_LISTENER));
            endpoint.map(|endpoint| endpoint.host.clone())
        };
        let host = host.unwrap_or_else(|| "its machine".to_owned());
        let message = format!(
            "broker {broker} has another release and tells only its own console, by default http://{CONSOLE}/ on {host}"
        );
        Refusal::new(ErrorCode::UnsupportedVersion, message)
    }

    /// The broker that has to be asked about a partition; none where this one has a replica in sync.
    ///
    /// # Errors
    /// There is no such partition, or nobody leads it.
    fn holder(&self, log: LogId) -> Result<Option<BrokerId>, Refusal> {
        let partition = self.shard.metadata().partition(log)?;
        if partition.in_sync.contains(&self.shard.broker()) {
            return Ok(None);
        }
        self.leader(log)
    }

    /// The same for what its leader alone can tell or do.
    fn leader(&self, log: LogId) -> Result<Option<BrokerId>, Refusal> {
        let partition = self.shard.metadata().partition(log)?;
        match partition.leader {
            Some(leader) if leader == self.shard.broker() => Ok(None),
            Some(leader) => Ok(Some(leader)),
            None => {
                let message = "nobody leads the partition at present";
                Err(Refusal::new(ErrorCode::LeaderNotAvailable, message))
            }
        }
    }
}

/// Parses a question or an answer, beside the shard if it is long.
async fn parse<T: DeserializeOwned + Send + 'static>(text: String) -> serde_json::Result<T> {
    const ITEM_LEN: usize = 64;
    beside(text.len() / ITEM_LEN, move || serde_json::from_str(&text)).await
}

/// Whether the code is that of a broker which does not answer.
fn is_away(code: ErrorCode) -> bool {
    [ErrorCode::BrokerNotAvailable, ErrorCode::RequestTimedOut].contains(&code)
}
