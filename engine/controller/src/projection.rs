//! The cluster as it will be once the proposed changes of topics, brokers, users and ACLs are committed.
//!
//! Many requests share one write of the metadata log, so the leader plans a request before the earlier ones are applied. On the
//! committed state alone, all new topics of a batch would go to the same broker, and colliding names would pass.
//!
//! The projection is only a basis for planning: `apply` checks every command again.

use millrace_replication::cluster::{Cluster, Command};
use millrace_replication::quorum::{Index, ProposalId};

/// The leader's state including changes that are proposed and not yet committed.
#[derive(Debug, Default)]
pub(super) struct Projection {
    /// The proposed commands, in order.
    commands: Vec<(ProposalId, Command)>,
    cached: Option<Cached>,
}

#[derive(Debug)]
struct Cached {
    /// Index of the last command in the committed state that this is built on.
    base: Index,
    /// Number of proposed commands applied on top of it.
    applied: usize,
    cluster: Cluster,
}

impl Projection {
    /// Records a proposed command, if it creates, grows or deletes a topic, takes a broker out of
    /// service, or may delete a user or an ACL.
    pub(super) fn record_proposal(&mut self, id: ProposalId, command: Command) {
        let affects_planning = match &command {
            Command::CreateTopic(_)
            | Command::CreatePartitions { .. }
            | Command::DeleteTopic { .. }
            | Command::Fence { .. }
            | Command::BeginShutdown { .. } => true,
            Command::AlterUser { changes, .. } => changes.iter().any(|it| it.credential.is_none()),
            Command::AlterAcls { remove, .. } => !remove.is_empty(),
            _ => false,
        };
        if affects_planning {
            self.commands.push((id, command));
        }
    }

    /// Returns the committed state with the pending commands applied.
    pub(super) fn cluster(
        &mut self,
        committed: &Cluster,
        is_pending: impl Fn(ProposalId) -> bool,
    ) -> Cluster {
        let base = committed.applied();
        let has_ended = self
            .commands
            .first()
            .is_some_and(|(id, _)| !is_pending(*id));
        if has_ended || self.cached.as_ref().is_some_and(|it| it.base != base) {
            self.commands.retain(|(id, _)| is_pending(*id));
            self.cached = None;
        }
        let cached = self.cached.get_or_insert_with(|| Cached {
            base,
            applied: 0,
            cluster: committed.clone(),
        });
        for (_, command) in &self.commands[cached.applied..] {
            // A command that fails here will also fail when it is committed.
            let _ = cached
                .cluster
                .apply(cached.cluster.applied().next(), command);
        }
        cached.applied = self.commands.len();
        cached.cluster.clone()
    }
}
