//! A regular expression gives each member only the topics that it may describe.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use millrace_groups::consumer::{ConsumerGroup, RequestContext};
use millrace_groups::{
    Client, ConsumerHeartbeat, GroupSettings, Identity, OwnedPartitions, Response, TopicAcls,
    TopicImage, TopicPermissions, TopicsImage,
};
use millrace_model::{Timestamp, TopicId};

/// The topics that each principal may describe, or all if it has no entry. Topic names are single
/// letters.
#[derive(Clone, Default, PartialEq)]
struct Acls(BTreeMap<String, String>);

impl TopicAcls for Acls {
    fn denied(&self, identity: &Identity, topics: &[String]) -> BTreeSet<String> {
        let Some(allowed) = self.0.get(&identity.principal) else {
            return BTreeSet::new();
        };
        let denied = topics.iter().filter(|topic| !allowed.contains(*topic));
        denied.cloned().collect()
    }

    fn is_same(&self, other: &dyn TopicAcls) -> bool {
        (other as &dyn Any).downcast_ref() == Some(self)
    }
}

/// A group whose members subscribe to `.*` and are named after their principals.
struct Fixture {
    group: ConsumerGroup,
    topics: TopicsImage,
    settings: GroupSettings,
    acls: Acls,
    /// The epoch and assignment that each member last received.
    members: BTreeMap<String, (i32, Vec<OwnedPartitions>)>,
}

fn request_context<'a>(topics: &'a TopicsImage, settings: &'a GroupSettings) -> RequestContext<'a> {
    RequestContext {
        now: Timestamp(0),
        wall: Timestamp(0),
        topics,
        settings,
    }
}

impl Fixture {
    fn new(topics: &str, members: &[(&str, &str)]) -> Self {
        let mut fixture = Self {
            group: ConsumerGroup::new("g"),
            topics: TopicsImage::default(),
            settings: GroupSettings::default(),
            acls: Acls::default(),
            members: BTreeMap::new(),
        };
        topics.bytes().for_each(|name| fixture.create(name));
        for (member, allowed) in members {
            fixture.allow(member, allowed);
            fixture
                .members
                .insert((*member).to_owned(), (0, Vec::new()));
        }
        fixture
    }

    fn allow(&mut self, member: &str, topics: &str) {
        self.acls.0.insert(member.to_owned(), topics.to_owned());
    }

    fn create(&mut self, letter: u8) {
        let (id, name) = (TopicId([letter; 16]), char::from(letter).to_string());
        let image = TopicImage { id, partitions: 4 };
        self.topics.by_name.insert(name.clone(), image);
        self.topics.by_id.insert(id, name);
        self.group
            .topics_changed(&request_context(&self.topics, &self.settings));
    }

    /// Replaces the group with one that knows only its records.
    fn fail_over(&mut self) {
        let records = self.group.records();
        self.group = ConsumerGroup::new("g");
        records.iter().for_each(|record| self.group.replay(record));
        let context = request_context(&self.topics, &self.settings);
        self.group.start_timers(&context);
        self.group.topics_changed(&context);
    }

    /// Sends a heartbeat, and checks that the member is assigned no denied topic. A member without
    /// an entry in the ACLs is unrestricted.
    fn heartbeat(&mut self, member: &str) {
        let (epoch, owned) = self.members.get_mut(member).unwrap();
        let allowed = self.acls.0.get(member);
        let request = ConsumerHeartbeat {
            group: "g".to_owned(),
            member: member.to_owned(),
            member_epoch: *epoch,
            instance: None,
            rack: None,
            rebalance_timeout_ms: 1_000,
            subscribed_topics: None,
            subscribed_regex: Some(".*".to_owned()),
            assignor: None,
            owned: Some(owned.clone()),
            permissions: allowed.map(|_| TopicPermissions {
                identity: Identity {
                    principal: member.to_owned(),
                    address: [10, 0, 0, 1].into(),
                },
                acls: Arc::new(self.acls.clone()),
            }),
        };
        let context = request_context(&self.topics, &self.settings);
        let outcome = self
            .group
            .heartbeat(&context, &Client::default(), &request, "");
        let Response::ConsumerHeartbeat {
            member_epoch,
            assignment,
            ..
        } = outcome.unwrap().response
        else {
            panic!("unexpected response");
        };
        (*epoch, *owned) = (member_epoch, assignment.unwrap());
        let is_allowed =
            |it: &OwnedPartitions| allowed.is_none_or(|letters| letters.contains(letter(it)));
        assert!(owned.iter().all(is_allowed), "{member} has {owned:?}");
    }

    /// Lets the group converge, and returns the topics of each member.
    fn converge(&mut self) -> Vec<String> {
        let names: Vec<String> = self.members.keys().cloned().collect();
        for _ in 0..5 {
            names.iter().for_each(|member| self.heartbeat(member));
        }
        let members = self.members.values();
        members
            .map(|(_, owned)| owned.iter().map(letter).collect())
            .collect()
    }
}

fn letter(partitions: &OwnedPartitions) -> char {
    char::from(partitions.topic.0[0])
}

#[test]
fn members_with_one_expression_get_their_own_topics() {
    let mut fixture = Fixture::new("abc", &[("alice", "ad"), ("bob", "b")]);
    assert_eq!(fixture.converge(), ["a", "b"]);
    assert!(fixture.group.is_subscribed_to("a") && !fixture.group.is_subscribed_to("c"));
    fixture.create(b'd');
    fixture.create(b'e');
    assert_eq!(fixture.converge(), ["ad", "b"]);
}

#[test]
fn a_change_of_acls_rebalances_once_and_only_if_it_matters() {
    let mut fixture = Fixture::new("ab", &[("alice", "a"), ("bob", "a")]);
    fixture.converge();
    let epoch = fixture.group.epoch();
    fixture.allow("carol", "ab");
    assert_eq!(fixture.converge(), ["a", "a"]);
    assert_eq!(fixture.group.epoch(), epoch);
    fixture.allow("alice", "b");
    fixture.allow("bob", "b");
    assert_eq!(fixture.converge(), ["b", "b"]);
    assert_eq!(fixture.group.epoch(), epoch + 1);
}

#[test]
fn a_new_coordinator_rebalances_only_if_the_permissions_have_changed() {
    let mut fixture = Fixture::new("abc", &[("alice", "a"), ("bob", "b")]);
    fixture.converge();
    let epoch = fixture.group.epoch();
    fixture.fail_over();
    assert_eq!(fixture.converge(), ["a", "b"]);
    assert_eq!(fixture.group.epoch(), epoch);
    fixture.fail_over();
    fixture.allow("alice", "ac");
    assert_eq!(fixture.converge(), ["ac", "b"]);
    fixture.fail_over();
    fixture.allow("bob", "");
    assert_eq!(fixture.converge(), ["ac", ""]);
}

#[test]
fn after_any_history_exactly_the_permitted_partitions_are_assigned() {
    const MEMBERS: [&str; 3] = ["alice", "bob", "carol"];
    for seed in 0..200 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut fixture = Fixture::new("ab", &MEMBERS.map(|member| (member, "")));
        for _ in 0..40 {
            let member = MEMBERS[random.usize(..MEMBERS.len())];
            match random.u8(..10) {
                0 => fixture.fail_over(),
                1 => fixture.create(random.u8(b'a'..=b'e')),
                2 => drop(fixture.acls.0.remove(member)),
                3 | 4 => {
                    let allowed: String = ('a'..='e').filter(|_| random.bool()).collect();
                    fixture.allow(member, &allowed);
                }
                _ => fixture.heartbeat(member),
            }
        }
        fixture.converge();
        for (name, topic) in fixture.topics.by_name.iter() {
            let is_permitted = |member: &&str| {
                fixture
                    .acls
                    .0
                    .get(*member)
                    .is_none_or(|it| it.contains(name))
            };
            let owned = fixture.members.values().flat_map(|(_, owned)| owned);
            let owned = owned.filter(|it| it.topic == topic.id);
            let assigned: usize = owned.map(|it| it.partitions.len()).sum();
            let expected = 4 * usize::from(MEMBERS.iter().any(is_permitted));
            assert_eq!(assigned, expected, "seed {seed}, topic {name}");
        }
    }
}

#[test]
fn a_large_group_does_not_postpone_a_denial() {
    let names = Vec::from_iter((0..40).map(|it| format!("m{it}")));
    let members = Vec::from_iter(names.iter().map(|it| (it.as_str(), "ab")));
    let mut fixture = Fixture::new("ab", &members);
    names.iter().for_each(|it| fixture.heartbeat(it));
    assert!(fixture.group.target("m39").is_none(), "joins are collected");
    assert!(!fixture.members["m0"].1.is_empty());
    fixture.allow("m0", "");
    fixture.heartbeat("m0");
    fixture.heartbeat("m0");
    assert!(fixture.members["m0"].1.is_empty());
    assert!(fixture.group.target("m39").is_some());
}
