//! What each control request reads or changes, which decides the requests that it must follow.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::rc::Rc;

use millrace_model::TopicId;
use millrace_operations::coordinator::groups::Groups;
use millrace_operations::operations::client_settings;
use millrace_security::requirements::NativeApi;
use millrace_shard::shard::Shard;
use millrace_wire::{ClusterAsk, GroupRequest, QueueRequest, Request, TransactionRequest};

/// A request that names more topics claims all of them, which bounds its cost.
const MAX_NAMES: usize = 64;

/// State that a request uses. Two requests conflict if two of their claims have the same subject and
/// overlapping scopes, unless they have the same mode and that is not [`Mode::Write`].
#[derive(Clone, Copy, Debug)]
pub(super) struct Claim {
    pub(super) subject: Subject,
    pub(super) scope: Scope,
    pub(super) mode: Mode,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Subject {
    Topics,
    Groups,
    Transactions,
    /// The replicas of one partition.
    Replicas,
    /// Brokers and voters.
    Cluster,
    /// Mirrors and restores. They can take minutes, so they do not claim their topics.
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
    /// Changes a part, which another claim of the request names.
    Part,
    Write,
}

impl Mode {
    pub(super) fn conflicting(self) -> impl Iterator<Item = Self> {
        let modes = [Self::Read, Self::Pipelined, Self::Part, Self::Write].into_iter();
        modes.filter(move |other| *other != self || self == Self::Write)
    }
}

impl Subject {
    fn named(self, name: &(impl Hash + ?Sized), mode: Mode) -> Claim {
        let mut hasher = DefaultHasher::new();
        name.hash(&mut hasher);
        Claim {
            subject: self,
            scope: Scope::Named(hasher.finish()),
            mode,
        }
    }

    fn all(self, mode: Mode) -> Claim {
        Claim {
            subject: self,
            scope: Scope::All,
            mode,
        }
    }
}

/// Returns the claims of a client's request. Requests without claims wait for nothing.
pub(super) fn of(shard: &Rc<Shard>, request: &Request) -> Vec<Claim> {
    use Mode::{Part, Read, Write};
    use Subject::{Cluster, Copies, Groups, Replicas, Topics, Transactions};
    let topic = |id: TopicId, mode| Topics.named(&*shard.metadata().name(id), mode);
    match request {
        Request::Metadata {
            topics: Some(names),
        } if names.len() <= MAX_NAMES => names.iter().map(|it| Topics.named(it, Read)).collect(),
        Request::Metadata { .. } | Request::MetadataAfter { .. } => vec![Topics.all(Read)],
        Request::CreateTopic { name, .. }
        | Request::DeleteTopic { name }
        | Request::AlterTopic { name, .. } => vec![Topics.named(name, Write)],
        Request::DescribeTopic { name } => vec![Topics.named(name, Read)],
        Request::DeleteRecords { log, .. } => {
            vec![topic(log.topic, Part), Replicas.named(log, Write)]
        }
        Request::ListOffset { log, .. } | Request::DescribePartition { log } => {
            vec![topic(log.topic, Read)]
        }
        Request::Group(request) => of_group(shard, request),
        Request::Queue(request) => of_queue(request).into_iter().collect(),
        Request::Transaction(request) => of_transaction(request).into_iter().collect(),
        Request::Cluster(request) => match request {
            ClusterAsk::Describe | ClusterAsk::Voters | ClusterAsk::Compare => {
                vec![Cluster.all(Read)]
            }
            ClusterAsk::Reassign { log, .. } | ClusterAsk::MoveReplica { log, .. } => {
                vec![
                    Cluster.all(Part),
                    topic(log.topic, Part),
                    Replicas.named(log, Write),
                ]
            }
            ClusterAsk::Pin { topic: id, .. } => vec![Cluster.all(Part), topic(*id, Write)],
            ClusterAsk::Cordon { .. }
            | ClusterAsk::Unregister { .. }
            | ClusterAsk::ElectPreferred { .. }
            | ClusterAsk::AddVoter { .. }
            | ClusterAsk::RemoveVoter { .. } => vec![Cluster.all(Write)],
        },
        Request::Access(_) if NativeApi::for_request(request) == NativeApi::DescribeAccess => {
            vec![Cluster.all(Read)]
        }
        // The ACLs decide the outcome of the other requests.
        Request::Access(_) => {
            let subjects = [Topics, Groups, Transactions, Cluster, Copies];
            subjects.map(|it| it.all(Write)).into()
        }
        Request::Observe { path } if path.starts_with(client_settings::PATH) => {
            vec![Cluster.all(Write)]
        }
        Request::Restore(_) | Request::Mirror(_) => vec![Copies.all(Write)],
        Request::InitProducerId
        | Request::Metrics
        | Request::Observe { .. }
        | Request::Logs(_)
        | Request::Login(_)
        | Request::Introduce { .. }
        | Request::Peer(_)
        | Request::Relay(_)
        | Request::DeadLetters(_)
        | Request::AppendLetters(_) => Vec::new(),
    }
}

fn of_group(shard: &Rc<Shard>, request: &GroupRequest) -> Vec<Claim> {
    let group = match request {
        GroupRequest::List | GroupRequest::ListAfter { .. } => {
            return vec![Subject::Groups.all(Mode::Read)];
        }
        GroupRequest::CommitInTransaction(it) => {
            return vec![
                Subject::Groups.named(&it.commit.group, Mode::Part),
                Subject::Transactions.named(&it.transactional_id, Mode::Write),
            ];
        }
        // Unless it joins or leaves, it only keeps a session alive, and a wait could end that.
        GroupRequest::Heartbeat(heartbeat) if heartbeat.epoch > 0 => return Vec::new(),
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
    vec![Subject::Groups.named(group, mode)]
}

fn of_queue(request: &QueueRequest) -> Option<Claim> {
    Some(match request {
        // A member has one heartbeat in flight, which must not wait for a redrive.
        QueueRequest::Heartbeat { .. } => return None,
        QueueRequest::Describe { group }
        | QueueRequest::Configs { group }
        | QueueRequest::DeadLetters { group, .. } => Subject::Groups.named(group, Mode::Read),
        QueueRequest::Alter { group, .. }
        | QueueRequest::Reset { group, .. }
        | QueueRequest::Redrive { group, .. } => Subject::Groups.named(group, Mode::Write),
        QueueRequest::MaxDelay { topic } | QueueRequest::Delayed { topic } => {
            Subject::Topics.named(topic, Mode::Read)
        }
    })
}

fn of_transaction(request: &TransactionRequest) -> Option<Claim> {
    let subject = Subject::Transactions;
    match request {
        TransactionRequest::Begin { id, .. } | TransactionRequest::End { id, .. } => {
            Some(subject.named(id, Mode::Write))
        }
        TransactionRequest::Describe { id } => Some(subject.named(id, Mode::Read)),
        TransactionRequest::List { .. } => Some(subject.all(Mode::Read)),
        TransactionRequest::Join { .. }
        | TransactionRequest::WriteMarkers(_)
        | TransactionRequest::LeaderEpoch { .. }
        | TransactionRequest::LocalStart { .. } => None,
    }
}
