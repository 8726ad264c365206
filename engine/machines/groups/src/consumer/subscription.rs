//! A group's subscriptions: topic names and resolved regular expressions.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use millrace_model::TopicId;

use super::limits::MAX_GROUP_REGEXES;
use super::{ConsumerGroup, Member, RequestContext, failure, regex};
use crate::record::{ConsumerGroupValue, ConsumerMemberValue, RegexValue};
use crate::{Failure, GroupRecord, TopicsImage};

/// A member's subscription: topic names and an optional regular expression.
type Subscription<'a> = (&'a [String], Option<&'a str>);

impl ConsumerGroup {
    /// Handles created, expanded or deleted topics. If the group is affected, its epoch is bumped
    /// and the next heartbeat recomputes the target. Call this after a replay too.
    pub fn topics_changed(&mut self, context: &RequestContext<'_>) -> Vec<GroupRecord> {
        self.refresh_matches(context, |expression, _| {
            regex::resolve(expression, context.topics)
        })
    }

    /// Like [`Self::topics_changed`], but matches regular expressions only against `new`, which
    /// must include every topic created since the previous call.
    pub(crate) fn topics_changed_by(
        &mut self,
        context: &RequestContext<'_>,
        new: &[&String],
    ) -> Vec<GroupRecord> {
        self.refresh_matches(context, |expression, previous| {
            regex::update(expression, previous, new, context.topics)
        })
    }

    /// `resolve` receives each expression with the topics that it has matched so far.
    fn refresh_matches(
        &mut self,
        context: &RequestContext<'_>,
        resolve: impl Fn(&str, &[String]) -> Result<Vec<String>, Failure>,
    ) -> Vec<GroupRecord> {
        let mut records = Vec::new();
        let expressions: Vec<String> = self.regexes.keys().cloned().collect();
        for expression in expressions {
            // The expression compiled when it was subscribed to. If a later broker version rejects
            // it, it keeps its previous matches.
            if let Ok(topics) = resolve(&expression, &self.regexes[&expression].topics) {
                self.write_regex(context, expression, topics, &mut records);
            }
        }
        if !self.members.is_empty() && self.subscription_hash(context.topics) != self.metadata_hash
        {
            self.bump_epoch(context.topics, &mut records);
        }
        records
    }

    /// Returns whether any member subscribes to the topic.
    #[must_use]
    pub fn is_subscribed_to(&self, topic: &str) -> bool {
        self.members.iter().any(|(id, member)| {
            let (names, regex) = subscription_of(member);
            let is_in = |sorted: &[String]| {
                let found = sorted.binary_search_by(|name| name.as_str().cmp(topic));
                found.is_ok()
            };
            let is_denied = self.denials.of(id).is_some_and(|it| it.contains(topic));
            is_in(names) || is_in(self.matches_of(regex)) && !is_denied
        })
    }

    /// Bumps the group epoch and stores the metadata hash of the subscribed topics.
    pub(super) fn bump_epoch(&mut self, topics: &TopicsImage, records: &mut Vec<GroupRecord>) {
        let record = GroupRecord::ConsumerGroup {
            group: self.name.clone(),
            value: Some(ConsumerGroupValue {
                epoch: self.epoch.saturating_add(1),
                metadata_hash: self.subscription_hash(topics),
            }),
        };
        self.write(records, record);
    }

    /// Resolves a member's regular expression if it is new to the group. Does not change the group.
    ///
    /// # Errors
    /// The expression is invalid, or the group has too many expressions.
    pub(super) fn resolve_new(
        &self,
        details: &ConsumerMemberValue,
        context: &RequestContext<'_>,
    ) -> Result<Option<Vec<String>>, Failure> {
        let Some(expression) = &details.subscribed_regex else {
            return Ok(None);
        };
        if self.regexes.contains_key(expression) {
            return Ok(None);
        }
        if self.regexes.len() >= MAX_GROUP_REGEXES {
            return Err(failure(
                millrace_model::ErrorCode::InvalidRegularExpression,
                format!(
                    "a group may have at most {MAX_GROUP_REGEXES} different regular expressions"
                ),
            ));
        }
        regex::resolve(expression, context.topics).map(Some)
    }

    /// Writes an expression's matching topics if they changed.
    pub(super) fn write_regex(
        &mut self,
        context: &RequestContext<'_>,
        expression: String,
        topics: Vec<String>,
        records: &mut Vec<GroupRecord>,
    ) {
        let existing = self.regexes.get(&expression);
        if existing.is_none_or(|existing| existing.topics != topics) {
            self.deny_new_matches(&expression, &topics);
            let record = GroupRecord::Regex {
                group: self.name.clone(),
                regex: expression,
                value: Some(RegexValue {
                    topics,
                    version: 0,
                    timestamp: context.wall,
                }),
            };
            self.write(records, record);
        }
    }

    /// Removes expressions that no member uses.
    pub(super) fn remove_unused_regexes(&mut self, records: &mut Vec<GroupRecord>) {
        let members = self.members.values();
        let used: BTreeSet<&String> = members
            .filter_map(|member| member.details.subscribed_regex.as_ref())
            .collect();
        let unused: Vec<String> = self
            .regexes
            .keys()
            .filter(|r| !used.contains(r))
            .cloned()
            .collect();
        for regex in unused {
            let tombstone = GroupRecord::Regex {
                group: self.name.clone(),
                regex,
                value: None,
            };
            self.write(records, tombstone);
        }
    }

    /// Returns each member's subscribed topics that exist. Members with equal subscriptions and
    /// permissions share the set.
    pub(super) fn subscriptions(
        &self,
        topics: &TopicsImage,
    ) -> BTreeMap<&str, Rc<BTreeSet<TopicId>>> {
        let mut cache: BTreeMap<_, Rc<BTreeSet<TopicId>>> = BTreeMap::new();
        let mut subscriptions = BTreeMap::new();
        for (id, member) in &self.members {
            // Equal denials are shared, so their address identifies them.
            let denials = self.denials.of(id).map(std::ptr::from_ref);
            let shared = cache
                .entry((subscription_of(member), denials))
                .or_insert_with(|| {
                    let names = self.topics_of_member(id);
                    Rc::new(
                        names
                            .filter_map(|name| topics.by_name.get(name))
                            .map(|t| t.id)
                            .collect(),
                    )
                });
            subscriptions.insert(id.as_str(), Rc::clone(shared));
        }
        subscriptions
    }

    /// Returns the topics that a member names, and the matches of its expression that it may describe.
    pub(super) fn topics_of_member(&self, id: &str) -> impl Iterator<Item = &str> {
        let (names, regex) = subscription_of(&self.members[id]);
        let denied = self.denials.of(id);
        let matches = self.matches_of(regex).iter();
        let permitted = matches.filter(move |name| denied.is_none_or(|it| !it.contains(*name)));
        names.iter().chain(permitted).map(String::as_str)
    }

    /// Returns the topics that match an expression, sorted.
    pub(super) fn matches_of(&self, regex: Option<&str>) -> &[String] {
        let resolved = regex.and_then(|regex| self.regexes.get(regex));
        resolved.map_or(&[], |resolved| &resolved.topics)
    }

    /// Returns the FNV-1a hash of the existing subscribed topics. It is never 0, which means
    /// unknown.
    fn subscription_hash(&self, topics: &TopicsImage) -> i64 {
        let subscriptions: BTreeSet<Subscription<'_>> =
            self.members.values().map(subscription_of).collect();
        let names: BTreeSet<&str> = subscriptions
            .into_iter()
            .flat_map(|s| self.names_of(s))
            .collect();
        let mut hash = Fnv::default();
        for name in names {
            if let Some(topic) = topics.by_name.get(name) {
                hash.add(name.as_bytes());
                hash.add(&[0]);
                hash.add(&topic.id.0);
                hash.add(&topic.partitions.to_be_bytes());
            }
        }
        hash.finish()
    }

    fn names_of<'a>(&'a self, (names, regex): Subscription<'a>) -> impl Iterator<Item = &'a str> {
        let names = names.iter().chain(self.matches_of(regex));
        names.map(String::as_str)
    }
}

fn subscription_of(member: &Member) -> Subscription<'_> {
    let details = &member.details;
    (
        &details.subscribed_topics,
        details.subscribed_regex.as_deref(),
    )
}

struct Fnv(u64);

impl Default for Fnv {
    fn default() -> Self {
        Self(0xcbf2_9ce4_8422_2325)
    }
}

impl Fnv {
    fn add(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.0 = (self.0 ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
        }
    }

    const fn finish(self) -> i64 {
        match self.0.cast_signed() {
            0 => 1,
            hash => hash,
        }
    }
}
