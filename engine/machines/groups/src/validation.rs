//! Request validation that does not depend on group state.

use std::collections::BTreeSet;

use millrace_model::ErrorCode;

use crate::{GroupSettings, GroupType, JoinGroup, Request, TransactionalCommit};

/// Maximum bytes of any name. Log records and the Kafka protocol both use 16-bit lengths.
const MAX_NAME_LEN: usize = i16::MAX as usize;

impl Request {
    /// Returns the request's group id, or an empty string if it does not target a single group.
    pub(crate) fn group(&self) -> &str {
        match self {
            Self::ShareHeartbeat(request) => &request.group,
            Self::Join(request) => &request.group,
            Self::Sync(request) => &request.group,
            Self::Heartbeat(request) => &request.group,
            Self::Leave(request) => &request.group,
            Self::ConsumerHeartbeat(request) => &request.group,
            Self::Commit(request) => &request.group,
            Self::CopyOffsets { commit, .. } => &commit.group,
            Self::CommitInTransaction(request) => &request.commit.group,
            Self::StreamsHeartbeat(request) => &request.group,
            Self::DescribeStreams { group } => group,
            Self::FetchOffsets(request) => &request.group,
            Self::DeleteOffsets { group, .. }
            | Self::Share { group, .. }
            | Self::Delete { group }
            | Self::Describe { group, .. } => group,
            Self::EndTransaction { .. } | Self::List => "",
        }
    }

    /// Checks everything that does not depend on the group.
    pub(crate) fn check(&self, settings: &GroupSettings) -> Result<(), ErrorCode> {
        match self.group().len() {
            0 => self.check_empty_group_id()?,
            1..=MAX_NAME_LEN => {}
            _ => return Err(ErrorCode::InvalidGroupId),
        }
        if !self.fields_fit_in_record() {
            return Err(ErrorCode::InvalidRequest);
        }
        match self {
            Self::Join(join) => join.check(settings),
            _ => Ok(()),
        }
    }

    /// Checks whether the request allows an empty group id. That group may have offsets, for
    /// compatibility with clients that predate group membership.
    fn check_empty_group_id(&self) -> Result<(), ErrorCode> {
        match self {
            Self::ConsumerHeartbeat(_) | Self::ShareHeartbeat(_) => Err(ErrorCode::InvalidRequest),
            Self::Join(_)
            | Self::Sync(_)
            | Self::Heartbeat(_)
            | Self::Leave(_)
            | Self::CommitInTransaction(_)
            | Self::CopyOffsets { .. }
            | Self::Share { .. }
            | Self::DeleteOffsets { .. }
            | Self::Describe {
                required_type: Some(GroupType::Consumer | GroupType::Share),
                ..
            } => Err(ErrorCode::InvalidGroupId),
            Self::StreamsHeartbeat(_) => Err(ErrorCode::InvalidRequest),
            Self::DescribeStreams { .. } => Err(ErrorCode::InvalidGroupId),
            Self::Commit(_)
            | Self::FetchOffsets(_)
            | Self::Delete { .. }
            | Self::Describe { .. }
            | Self::EndTransaction { .. }
            | Self::List => Ok(()),
        }
    }

    /// Returns whether every field that may be stored fits in a record.
    fn fields_fit_in_record(&self) -> bool {
        let fits = |name: &String| name.len() <= MAX_NAME_LEN;
        let all_fit =
            |names: &[&Option<String>]| names.iter().all(|name| name.as_ref().is_none_or(fits));
        match self {
            Self::Join(join) => {
                fits(&join.member)
                    && fits(&join.protocol_type)
                    && all_fit(&[&join.instance])
                    && join.protocols.iter().all(|(name, _)| fits(name))
            }
            Self::ConsumerHeartbeat(heartbeat) => {
                fits(&heartbeat.member)
                    && all_fit(&[
                        &heartbeat.instance,
                        &heartbeat.rack,
                        &heartbeat.subscribed_regex,
                        &heartbeat.assignor,
                    ])
                    && heartbeat.subscribed_topics.iter().flatten().all(fits)
            }
            Self::Commit(commit)
            | Self::CopyOffsets { commit, .. }
            | Self::CommitInTransaction(TransactionalCommit { commit, .. }) => {
                commit.offsets.iter().all(|offset| {
                    fits(&offset.topic)
                        && fits(&offset.committed.metadata)
                        && (offset.committed.leader_epoch)
                            .is_none_or(|epoch| i32::try_from(epoch.0).is_ok())
                })
            }
            _ => true,
        }
    }
}

impl JoinGroup {
    /// Removes protocols with duplicate names, keeping the first.
    pub(crate) fn with_distinct_protocols(mut self) -> Self {
        let mut names = BTreeSet::new();
        self.protocols
            .retain(|(name, _)| names.insert(name.clone()));
        self
    }

    fn check(&self, settings: &GroupSettings) -> Result<(), ErrorCode> {
        let allowed = settings.min_session_timeout_ms..=settings.max_session_timeout_ms;
        if !u32::try_from(self.session_timeout_ms).is_ok_and(|timeout| allowed.contains(&timeout)) {
            return Err(ErrorCode::InvalidSessionTimeout);
        }
        if self.protocol_type.is_empty() || self.protocols.is_empty() {
            return Err(ErrorCode::InconsistentGroupProtocol);
        }
        Ok(())
    }
}
