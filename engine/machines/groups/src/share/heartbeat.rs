//! Joining, leaving, and the delivery of assignments.

use std::collections::BTreeMap;

use millrace_model::{ErrorCode, LogId, Timestamp};

use super::record::MemberValue;
use super::state::logs_of;
use super::{
    MAX_SHARE_MEMBER_ID_LEN, MAX_SHARE_TOPICS, ShareContext, ShareGroup, ShareHeartbeat,
    ShareRecord, ShareSettings, assignor, failure,
};
use crate::consumer::{JOIN_EPOCH, LEAVE_EPOCH, MAX_ID_LEN, MAX_TOPIC_NAME_LEN};
use crate::deadlines::after;
use crate::{Client, Failure, OwnedPartitions, Response};

/// The shortest heartbeat interval, used while partitions are being initialized.
const INITIALIZING_INTERVAL_MS: u32 = 100;

impl ShareGroup {
    pub(crate) fn heartbeat(
        &mut self,
        context: &mut ShareContext<'_>,
        client: Client,
        request: ShareHeartbeat,
    ) -> Result<Response, Failure> {
        request.check(context.settings)?;
        self.check_member(context.settings, &request)?;
        let id = request.member;
        if request.member_epoch == LEAVE_EPOCH {
            self.remove_member(context, id.clone());
            return Ok(Response::ConsumerHeartbeat {
                member: id,
                member_epoch: LEAVE_EPOCH,
                heartbeat_interval_ms: 0,
                assignment: None,
            });
        }
        let names_topics = request.subscribed_topics.is_some();
        if let Some(topics) = request.subscribed_topics {
            self.subscribe(context, &id, topics);
        }
        self.assign(context);
        let member = self.members.get_mut(&id).expect("the member has joined");
        let mut value = MemberValue {
            client,
            ..member.value.clone()
        };
        value.rack = request.rack.or(value.rack);
        if !std::mem::replace(&mut member.has_target, true) {
            // The member may send the same epoch again if this response is lost.
            (value.previous_epoch, value.epoch) = (request.member_epoch, self.assignment_epoch);
        }
        let member_epoch = value.epoch;
        let assignment =
            (names_topics || member_epoch != request.member_epoch).then(|| member.target.clone());
        if value != member.value {
            self.write(context, ShareRecord::Member(id.clone(), Some(value)));
        }
        self.sessions.set(id.clone(), context.session_deadline());
        Ok(Response::ConsumerHeartbeat {
            member: id,
            member_epoch,
            heartbeat_interval_ms: self.heartbeat_interval_ms(context),
            assignment,
        })
    }

    pub(super) fn remove_member(&mut self, context: &mut ShareContext<'_>, id: String) {
        self.write(context, ShareRecord::Member(id, None));
        self.bump_epoch(context);
    }

    /// Computes the members' targets, unless they are current.
    pub(super) fn assign(&mut self, context: &ShareContext<'_>) {
        if self.assignment_epoch == self.epoch() {
            return;
        }
        self.assignment_epoch = self.epoch();
        let topics = self
            .subscribers()
            .into_iter()
            .filter_map(|(name, subscribers)| {
                let topic = context.topics.by_name.get(name)?.id;
                Some((
                    subscribers,
                    self.initialized.range(logs_of(topic)).copied().collect(),
                ))
            });
        let targets = assignor::assign(self.members.len(), topics, context.placement);
        for (member, target) in self.members.values_mut().zip(targets) {
            let target = by_topic(&target);
            member.has_target &= member.target == target;
            member.target = target;
        }
    }

    /// Returns the subscribers of each topic, as positions in the member list.
    pub(super) fn subscribers(&self) -> BTreeMap<&String, Vec<usize>> {
        // Members nearly always have the same subscription, so each distinct one is expanded once.
        let mut subscriptions: BTreeMap<&[String], Vec<usize>> = BTreeMap::new();
        for (position, member) in self.members.values().enumerate() {
            subscriptions
                .entry(&member.value.topics)
                .or_default()
                .push(position);
        }
        let mut subscribers: BTreeMap<_, Vec<usize>> = BTreeMap::new();
        for (topics, members) in subscriptions {
            for topic in topics {
                subscribers.entry(topic).or_default().extend(&members);
            }
        }
        subscribers
    }

    fn subscribe(&mut self, context: &mut ShareContext<'_>, id: &str, mut topics: Vec<String>) {
        topics.sort_unstable();
        topics.dedup();
        let before = self.members.get(id).map(|member| member.value.clone());
        if before
            .as_ref()
            .is_some_and(|before| before.topics == topics)
        {
            return;
        }
        self.bump_epoch(context);
        let image = context.topics;
        for topic in topics.iter().filter_map(|name| image.by_name.get(name)) {
            self.add_topic(context, topic.id, topic.partitions);
            self.initialize(context, *topic, 0);
        }
        self.extend_subscription(context, topics.iter());
        let value = MemberValue {
            topics,
            ..before.unwrap_or_default()
        };
        self.write(context, ShareRecord::Member(id.to_owned(), Some(value)));
    }

    fn check_member(
        &self,
        settings: &ShareSettings,
        request: &ShareHeartbeat,
    ) -> Result<(), Failure> {
        let (epoch, max) = (request.member_epoch, settings.max_size);
        match self
            .members
            .get(&request.member)
            .map(|member| &member.value)
        {
            None if epoch != JOIN_EPOCH => Err(failure(
                ErrorCode::UnknownMemberId,
                "the member is not in the group; join again",
            )),
            None if self.members.len() >= max as usize => Err(failure(
                ErrorCode::GroupMaxSizeReached,
                format!("the group has reached group.share.max.size ({max})"),
            )),
            Some(existing)
                if epoch > JOIN_EPOCH
                    && epoch != existing.epoch
                    && epoch != existing.previous_epoch =>
            {
                Err(failure(
                    ErrorCode::FencedMemberEpoch,
                    format!(
                        "the member epoch is {}, not {epoch}; join again",
                        existing.epoch
                    ),
                ))
            }
            _ => Ok(()),
        }
    }

    /// The interval is short while partitions are being initialized, and grows if that takes long.
    fn heartbeat_interval_ms(&self, context: &ShareContext<'_>) -> u32 {
        let configured_ms = context.settings.heartbeat_interval_ms;
        if self.pending.is_empty() {
            return configured_ms;
        }
        let waited = self
            .sending_since
            .map_or(0, |since| context.now.0 - since.0);
        u32::try_from(waited / 4)
            .unwrap_or(configured_ms)
            .max(INITIALIZING_INTERVAL_MS)
            .min(configured_ms)
    }
}

impl ShareContext<'_> {
    pub(super) fn session_deadline(&self) -> Timestamp {
        after(self.now, i64::from(self.settings.session_timeout_ms))
    }
}

impl ShareHeartbeat {
    fn check(&self, settings: &ShareSettings) -> Result<(), Failure> {
        let topics = self.subscribed_topics.as_deref().unwrap_or_default();
        let dead_letter_topic = settings.dead_letter_topic.as_ref();
        let message = if !(1..=MAX_SHARE_MEMBER_ID_LEN).contains(&self.member.len()) {
            format!("the member id must have 1 to {MAX_SHARE_MEMBER_ID_LEN} bytes")
        } else if self.member_epoch < LEAVE_EPOCH {
            "the member epoch is invalid".to_owned()
        } else if self.member_epoch == LEAVE_EPOCH {
            return Ok(());
        } else if self
            .rack
            .as_ref()
            .is_some_and(|rack| rack.len() > MAX_ID_LEN)
        {
            format!("the rack must have at most {MAX_ID_LEN} bytes")
        } else if self.member_epoch == JOIN_EPOCH && topics.is_empty() {
            "a joining member must subscribe to a topic".to_owned()
        } else if topics.len() > MAX_SHARE_TOPICS {
            format!("a member can subscribe to at most {MAX_SHARE_TOPICS} topics")
        } else if topics.iter().any(|topic| topic.len() > MAX_TOPIC_NAME_LEN) {
            format!("a topic name must have at most {MAX_TOPIC_NAME_LEN} bytes")
        } else if let Some(topic) = dead_letter_topic.filter(|topic| topics.contains(topic)) {
            format!("`{topic}` is this group's dead-letter topic; consume it with another group")
        } else {
            return Ok(());
        };
        Err(failure(ErrorCode::InvalidRequest, message))
    }
}

fn by_topic(sorted: &[LogId]) -> Vec<OwnedPartitions> {
    let owned = |logs: &[LogId]| OwnedPartitions {
        topic: logs[0].topic,
        partitions: logs.iter().map(|log| log.partition.0).collect(),
    };
    sorted
        .chunk_by(|a, b| a.topic == b.topic)
        .map(owned)
        .collect()
}
