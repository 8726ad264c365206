//! What each control request reads or changes, which decides the requests that it must follow.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::rc::Rc;

use millrace_model::TopicId;
use millrace_operations::coordinator::groups::Groups;
use millrace_security::requirements::NativeApi;
use millrace_shard::shard::Shard;
use millrace_wire::{ClusterAsk, GroupRequest, QueueRequest, Request, TransactionRequest};

/// A request that names more topics claims all of them, which bounds its cost.
const MAX_NAMES: usize = 64;

/// State that a request uses. Two requests conflict if two of their claims have the same subject and
/// overlapping scopes, unless both read or both are pipelined.
#[derive(Clone, Copy, Debug)]
pub(super) struct Claim {
    pub(super) subject: Subject,
    pub(super) scope: Scope,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Subject {
    Topics,
    Groups,
    Transactions,
    /// Brokers, voters and the placement of replicas.
    Cluster,
    /// Mirrors and restores. They can take minutes, so they delay only each other.
    Copies,
}

/// The topics, groups or transactions that a claim covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Scope {
    /// The hash of a name. A collision only adds a wait.
    Named(u64),
    /// Registered beside each named scope, where a claim on all names finds it.
    AnyNamed,
    All,
}

impl Scope {
    /// Returns the scopes under which a claim is registered.
    pub(super) fn registered(self) -> impl Iterator<Item = Self> {
        let any = matches!(self, Self::Named(_)).then_some(Self::AnyNamed);
        [self].into_iter().chain(any)
    }

    /// Returns the scopes under which the claims that overlap this one are registered.
    pub(super) fn overlapping(self) -> [Self; 2] {
        match self {
            Self::Named(_) => [self, Self::All],
            Self::AnyNamed | Self::All => [Self::AnyNamed, Self::All],
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Mode {
    Read,
    /// Reaches its coordinator in the order in which it was started.
    Pipelined,
    Write,
}

impl Mode {
    pub(super) fn conflicting(self) -> impl Iterator<Item = Self> {
        let modes = [Self::Read, Self::Pipelined, Self::Write].into_iter();
        modes.filter(move |other| *other != self || self == Self::Write)
    }
}

impl Subject {
    fn named(self, name: &str) -> Claim {
        let mut hasher = DefaultHasher::new();
        name.hash(&mut hasher);
        Claim {
            subject: self,
            scope: Scope::Named(hasher.finish()),
        }
    }

    fn all(self) -> Claim {
        Claim {
            subject: self,
            scope: Scope::All,
        }
    }
}

/// Returns the claims of a client's request. Requests without claims wait for nothing.
pub(super) fn of(shard: &Rc<Shard>, request: &Request) -> (Mode, Vec<Claim>) {
    use Mode::{Read, Write};
    use Subject::{Cluster, Copies, Groups, Topics, Transactions};
    let topic = |id: TopicId| Topics.named(&shard.metadata().name(id));
    match request {
        Request::Metadata {
            topics: Some(names),
        } if names.len() <= MAX_NAMES => (Read, names.iter().map(|it| Topics.named(it)).collect()),
        Request::Metadata { .. } | Request::MetadataAfter { .. } => (Read, vec![Topics.all()]),
        Request::CreateTopic { name, .. }
        | Request::DeleteTopic { name }
        | Request::AlterTopic { name, .. } => (Write, vec![Topics.named(name)]),
        Request::DescribeTopic { name } => (Read, vec![Topics.named(name)]),
        Request::DeleteRecords { log, .. } => (Write, vec![topic(log.topic)]),
        Request::ListOffset { log, .. } | Request::DescribePartition { log } => {
            (Read, vec![topic(log.topic)])
        }
        Request::Group(request) => of_group(shard, request),
        Request::Queue(request) => of_queue(request),
        Request::Transaction(request) => of_transaction(request),
        Request::Cluster(request) => match request {
            ClusterAsk::Describe | ClusterAsk::Voters | ClusterAsk::Compare => {
                (Read, vec![Cluster.all()])
            }
            ClusterAsk::Reassign { log, .. } | ClusterAsk::MoveReplica { log, .. } => {
                (Write, vec![Cluster.all(), topic(log.topic)])
            }
            ClusterAsk::Pin { topic: id, .. } => (Write, vec![Cluster.all(), topic(*id)]),
            ClusterAsk::Cordon { .. }
            | ClusterAsk::Unregister { .. }
            | ClusterAsk::ElectPreferred { .. }
            | ClusterAsk::AddVoter { .. }
            | ClusterAsk::RemoveVoter { .. } => (Write, vec![Cluster.all()]),
        },
        Request::Access(_) if NativeApi::for_request(request) == NativeApi::DescribeAccess => {
            (Read, vec![Cluster.all()])
        }
        // The ACLs decide the outcome of every other request.
        Request::Access(_) => {
            let subjects = [Topics, Groups, Transactions, Cluster];
            (Write, subjects.map(Subject::all).into())
        }
        Request::Restore(_) | Request::Mirror(_) => (Write, vec![Copies.all()]),
        Request::InitProducerId
        | Request::Metrics
        | Request::Observe { .. }
        | Request::Logs(_)
        | Request::Login(_)
        | Request::Introduce { .. }
        | Request::Peer(_)
        | Request::Relay(_)
        | Request::DeadLetters(_)
        | Request::AppendLetters(_) => (Read, Vec::new()),
    }
}

fn of_group(shard: &Rc<Shard>, request: &GroupRequest) -> (Mode, Vec<Claim>) {
    let group = match request {
        GroupRequest::List | GroupRequest::ListAfter { .. } => {
            return (Mode::Read, vec![Subject::Groups.all()]);
        }
        GroupRequest::CommitInTransaction(it) => {
            let transaction = Subject::Transactions.named(&it.transactional_id);
            let group = Subject::Groups.named(&it.commit.group);
            return (Mode::Write, vec![group, transaction]);
        }
        GroupRequest::Heartbeat(heartbeat) => &heartbeat.group,
        GroupRequest::Commit(commit) => &commit.group,
        GroupRequest::FetchOffsets { group, .. }
        | GroupRequest::Describe { group }
        | GroupRequest::Delete { group }
        | GroupRequest::DeleteOffsets { group, .. } => group,
    };
    let mode = match Groups::of(shard).keeps_order() {
        true => Mode::Pipelined,
        false => Mode::Write,
    };
    (mode, vec![Subject::Groups.named(group)])
}

fn of_queue(request: &QueueRequest) -> (Mode, Vec<Claim>) {
    let (mode, claim) = match request {
        // A member has one heartbeat in flight, which must not wait for a redrive.
        QueueRequest::Heartbeat { .. } => return (Mode::Read, Vec::new()),
        QueueRequest::Describe { group }
        | QueueRequest::Configs { group }
        | QueueRequest::DeadLetters { group, .. } => (Mode::Read, Subject::Groups.named(group)),
        QueueRequest::Alter { group, .. }
        | QueueRequest::Reset { group, .. }
        | QueueRequest::Redrive { group, .. } => (Mode::Write, Subject::Groups.named(group)),
        QueueRequest::MaxDelay { topic } | QueueRequest::Delayed { topic } => {
            (Mode::Read, Subject::Topics.named(topic))
        }
    };
    (mode, vec![claim])
}

fn of_transaction(request: &TransactionRequest) -> (Mode, Vec<Claim>) {
    let subject = Subject::Transactions;
    match request {
        TransactionRequest::Begin { id, .. } | TransactionRequest::End { id, .. } => {
            (Mode::Write, vec![subject.named(id)])
        }
        TransactionRequest::Describe { id } => (Mode::Read, vec![subject.named(id)]),
        TransactionRequest::List { .. } => (Mode::Read, vec![subject.all()]),
        TransactionRequest::Join { .. }
        | TransactionRequest::WriteMarkers(_)
        | TransactionRequest::LeaderEpoch { .. }
        | TransactionRequest::LocalStart { .. } => (Mode::Read, Vec::new()),
    }
}
