//! Compares the ACL index with a linear scan.

use core::net::IpAddr;

use fastrand::Rng;
use millrace_model::{ClusterId, TopicId};
use millrace_replication::cluster::{
    ACCESS_CONTROL, Acl, AclFilter, Cluster, Command, Operation, PatternType, Permission,
    ResourceType,
};
use millrace_replication::quorum::Index;
use millrace_security::Principal;
use millrace_security::rules::{AclFix, PermissionCache, Policy, Reason, Resource, Rules, Subject};

const ADDRESSES: [&str; 4] = ["10.0.0.1", "::ffff:10.1.2.3", "::1", "192.168.0.1"];
const HOSTS: [&str; 5] = ["*", "10.0.0.1", "10.0.0.0/8", "0:0:0:0:0:0:0:1", "::/0"];
const USERS: [&str; 4] = ["User:alice", "User:bob", "User:*", "Group:alice"];

fn cluster() -> Cluster {
    let mut cluster = Cluster::default();
    let create = Command::CreateCluster {
        cluster: ClusterId([1; 16]),
        level: ACCESS_CONTROL,
    };
    cluster.apply(Index(1), &create).unwrap();
    cluster
}

fn change(cluster: &mut Cluster, remove: Vec<AclFilter>, add: Vec<Acl>) {
    let index = Index(cluster.applied().0 + 1);
    cluster
        .apply(index, &Command::AlterAcls { remove, add })
        .unwrap();
}

fn cluster_with(acls: &[Acl]) -> Cluster {
    let mut cluster = cluster();
    change(&mut cluster, Vec::new(), acls.to_vec());
    cluster
}

fn acl(permission: Permission, operation: Operation, pattern: PatternType, name: &str) -> Acl {
    Acl {
        resource: ResourceType::Topic,
        name: name.to_owned(),
        pattern,
        principal: "User:alice".to_owned(),
        host: "*".to_owned(),
        operation,
        permission,
    }
}

/// Returns a name from a small alphabet, so that names often share a prefix.
fn name(random: &mut Rng) -> String {
    let len = random.usize(1..5);
    (0..len)
        .map(|_| random.choice(['a', 'b', 'é']).unwrap())
        .collect()
}

fn any_acl(random: &mut Rng) -> Acl {
    let resource = random.choice([
        ResourceType::Topic,
        ResourceType::Topic,
        ResourceType::Group,
    ]);
    let is_wildcard = random.u8(..8) == 0;
    Acl {
        resource: resource.unwrap(),
        name: if is_wildcard {
            "*".to_owned()
        } else {
            name(random)
        },
        pattern: random
            .choice([PatternType::Literal, PatternType::Prefixed])
            .unwrap(),
        principal: random.choice(USERS).unwrap().to_owned(),
        host: random.choice(HOSTS).unwrap().to_owned(),
        operation: *random.choice(Operation::ALL).unwrap(),
        permission: random
            .choice([Permission::Allow, Permission::Allow, Permission::Deny])
            .unwrap(),
    }
}

/// Returns whether an ACL's host matches an address, hard-coded for each of [`HOSTS`].
fn host_matches(host: &str, address: &str) -> bool {
    match host {
        "*" => true,
        "10.0.0.1" => address == "10.0.0.1",
        "10.0.0.0/8" => address.contains("10."),
        "0:0:0:0:0:0:0:1" | "::/0" => address == "::1",
        _ => unreachable!("all generated hosts are listed"),
    }
}

fn implies(operation: Operation, requested: Operation) -> bool {
    use Operation::{Alter, AlterConfigs, Delete, Describe, DescribeConfigs, Read, Write};
    match requested {
        Describe => [Read, Write, Delete, Alter].contains(&operation),
        DescribeConfigs => operation == AlterConfigs,
        _ => false,
    }
}

/// Evaluates the ACLs by a linear scan. Returns `None` if the resource has no ACL.
fn linear_scan(
    acls: &[Acl],
    (user, address): (&str, &str),
    requested: Operation,
    resource: Resource<'_>,
) -> Option<bool> {
    let matching = |acl: &&Acl| {
        acl.resource == resource.kind
            && match acl.pattern {
                PatternType::Literal => acl.name == resource.name || acl.name == "*",
                PatternType::Prefixed => resource.name.starts_with(&acl.name),
            }
    };
    let matching: Vec<&Acl> = acls.iter().filter(matching).collect();
    if matching.is_empty() {
        return None;
    }
    let for_caller = matching.iter().filter(|acl| {
        (acl.principal == user || acl.principal == "User:*") && host_matches(&acl.host, address)
    });
    let (mut allowed, mut denied) = (false, false);
    for acl in for_caller {
        let is_same = acl.operation == requested || acl.operation == Operation::All;
        match acl.permission {
            Permission::Deny => denied |= is_same,
            Permission::Allow => allowed |= is_same || implies(acl.operation, requested),
        }
    }
    Some(allowed && !denied)
}

fn with_fixes(mut cluster: Cluster, fixes: Vec<AclFix>) -> Rules {
    for fix in fixes {
        match fix {
            AclFix::Add(acl) => change(&mut cluster, Vec::new(), vec![acl]),
            AclFix::Remove(acl) => change(&mut cluster, vec![AclFilter::exact(&acl)], Vec::new()),
        }
    }
    Rules::new(&cluster, Policy::default())
}

#[test]
fn the_index_matches_a_linear_scan() {
    let mut random = Rng::with_seed(17);
    let (mut allowed, mut denied) = (0, 0);
    for round in 0..300 {
        let acls: Vec<Acl> = (0..random.usize(..40))
            .map(|_| any_acl(&mut random))
            .collect();
        let allow_everyone_if_no_acl_found = random.bool();
        let policy = Policy {
            allow_everyone_if_no_acl_found,
            ..Policy::default()
        };
        let rules = Rules::new(&cluster_with(&acls), policy);
        for _ in 0..100 {
            let user = random
                .choice(["User:alice", "User:bob", "User:carol"])
                .unwrap();
            let address = random.choice(ADDRESSES).unwrap();
            let operation = *random.choice(Operation::ALL).unwrap();
            let name = name(&mut random);
            let resource = match random.u8(..4) {
                0 => Resource::group(&name),
                _ => Resource::topic(&name),
            };
            let principal: Principal = user.parse().unwrap();
            let subject = Subject {
                principal: &principal,
                address: address.parse().unwrap(),
            };
            let expected = linear_scan(&acls, (user, address), operation, resource);
            let expected = expected.unwrap_or(allow_everyone_if_no_acl_found);
            let verdict = rules.decide(subject, operation, resource);
            assert_eq!(
                verdict.is_allowed(),
                expected,
                "{round}: {user} {address} {operation} {resource:?}: {verdict:?} of {acls:#?}"
            );
            if expected {
                allowed += 1
            } else {
                denied += 1
            }

            let explanation = rules.explain(subject, operation, resource);
            assert_eq!(explanation.is_allowed, expected);
            assert_eq!(explanation.fixes.is_empty(), expected);
            // The suggested ACL must grant access. This check needs a cluster, so it is sampled.
            if random.u8(..16) == 0 {
                let repaired = with_fixes(cluster_with(&acls), explanation.fixes);
                assert!(
                    expected || repaired.allows(subject, operation, resource),
                    "{operation} {resource:?}"
                );
            }
        }
    }
    assert!(allowed > 3_000 && denied > 3_000, "{allowed} {denied}");
}

/// Kafka compares hosts and names literally and case-sensitively.
#[test]
fn matching_is_case_sensitive() {
    let rules = cluster_with(&[acl(
        Permission::Allow,
        Operation::Read,
        PatternType::Literal,
        "Orders",
    )]);
    let rules = Rules::new(&rules, Policy::default());
    let address: IpAddr = "::1".parse().unwrap();
    let allows = |user: &str, topic: &str| {
        let principal = Principal::user(user);
        let subject = Subject {
            principal: &principal,
            address,
        };
        rules.allows(subject, Operation::Read, Resource::topic(topic))
    };
    assert!(allows("alice", "Orders"));
    assert!(!allows("Alice", "Orders") && !allows("alice", "orders"));
}

#[test]
fn super_users_are_denied_nothing() {
    let deny = Acl {
        principal: "User:*".to_owned(),
        ..acl(Permission::Deny, Operation::All, PatternType::Literal, "*")
    };
    let policy = Policy {
        super_users: Policy::parse_super_users("User:admin; User:CN=a,O=b;").unwrap(),
        ..Policy::default()
    };
    let rules = Rules::new(&cluster_with(&[deny]), policy.clone());
    let address = "10.0.0.1".parse().unwrap();
    for (user, is_super) in [("admin", true), ("CN=a,O=b", true), ("alice", false)] {
        let principal = Principal::user(user);
        let subject = Subject {
            principal: &principal,
            address,
        };
        let topic = Resource::topic("t");
        assert_eq!(
            rules.allows(subject, Operation::Delete, topic),
            is_super,
            "{user}"
        );
        assert_eq!(
            rules.allows_any(subject, Operation::Write, ResourceType::Topic),
            is_super
        );
        let bits = rules.authorized_operations(subject, topic);
        assert_eq!(bits, if is_super { 3_576 } else { 0 });
    }
    assert!(Policy::parse_super_users("User:a;b").is_err());
    let other = Rules::new(&cluster(), policy);
    assert_ne!(
        other.version(),
        Rules::new(&cluster(), Policy::default()).version()
    );
}

#[test]
fn authorized_operations_match_kafka() {
    let principal = Principal::user("root");
    let subject = Subject {
        principal: &principal,
        address: "::1".parse().unwrap(),
    };
    let policy = Policy {
        super_users: [principal.clone()].into(),
        ..Policy::default()
    };
    let unrestricted = Rules::new(&cluster(), policy);
    for (resource, bits) in [
        (Resource::topic("t"), 3_576),
        (Resource::CLUSTER, 8_096),
        (Resource::group("g"), 3_400),
        (Resource::transactional_id("x"), 272),
    ] {
        assert_eq!(
            unrestricted.authorized_operations(subject, resource),
            bits,
            "{resource:?}"
        );
    }
    // Read implies Describe.
    let reads = Acl {
        principal: principal.to_string(),
        ..acl(
            Permission::Allow,
            Operation::Read,
            PatternType::Literal,
            "t",
        )
    };
    let rules = Rules::new(&cluster_with(&[reads]), Policy::default());
    let bits = rules.authorized_operations(subject, Resource::topic("t"));
    assert_eq!(bits, 1 << 3 | 1 << 8);
}

/// The ACLs from `kafka-acls.sh --producer` suffice for an idempotent producer, which is the Java
/// default (KIP-679).
#[test]
fn write_on_some_topic_is_enough_for_a_producer_id() {
    use Operation::Write;
    use PatternType::{Literal, Prefixed};
    use Permission::{Allow, Deny};
    let principal = Principal::user("alice");
    let subject = Subject {
        principal: &principal,
        address: "10.0.0.1".parse().unwrap(),
    };
    for (acls, expected) in [
        (&[][..], false),
        (&[(Allow, Literal, "a")][..], true),
        (&[(Allow, Literal, "a"), (Deny, Literal, "a")], false),
        (&[(Allow, Literal, "a"), (Deny, Literal, "b")], true),
        (&[(Allow, Literal, "ab"), (Deny, Prefixed, "a")], false),
        (&[(Allow, Prefixed, "ab"), (Deny, Prefixed, "a")], false),
        (&[(Allow, Prefixed, "a"), (Deny, Prefixed, "ab")], true),
        (&[(Allow, Prefixed, "a"), (Deny, Literal, "a")], true),
        (&[(Allow, Literal, "*"), (Deny, Prefixed, "a")], true),
        (&[(Allow, Literal, "a"), (Deny, Literal, "*")], false),
    ] {
        let acls = acls
            .iter()
            .map(|(permission, pattern, name)| acl(*permission, Write, *pattern, name));
        let acls: Vec<_> = acls.collect();
        let rules = Rules::new(&cluster_with(&acls), Policy::default());
        let is_allowed = rules.allows_any(subject, Write, ResourceType::Topic);
        assert_eq!(is_allowed, expected, "{acls:#?}");
    }
}

#[test]
fn explanations_name_the_rule_and_the_command() {
    let deny = Acl {
        host: "10.0.0.0/8".to_owned(),
        ..acl(
            Permission::Deny,
            Operation::Read,
            PatternType::Prefixed,
            "app 1",
        )
    };
    let rules = Rules::new(
        &cluster_with(std::slice::from_ref(&deny)),
        Policy::default(),
    );
    let principal = Principal::user("alice");
    let subject = Subject {
        principal: &principal,
        address: "10.0.0.1".parse().unwrap(),
    };
    let explanation = rules.explain(subject, Operation::Read, Resource::topic("app 1x"));
    assert_eq!(explanation.reason, Reason::Rule(deny));
    let commands: Vec<_> = explanation.fixes.iter().map(AclFix::to_string).collect();
    assert_eq!(
        commands,
        [
            "--remove --deny-principal User:alice --deny-host 10.0.0.0/8 --operation Read --topic 'app 1' --resource-pattern-type prefixed",
            "--add --allow-principal User:alice --operation Read --topic 'app 1x'",
        ]
    );
    let explanation = rules.explain(subject, Operation::Alter, Resource::CLUSTER);
    assert_eq!(explanation.reason, Reason::NoRules);
    let command = explanation.fixes[0].to_string();
    assert_eq!(
        command,
        "--add --allow-principal User:alice --operation Alter --cluster"
    );
}

#[test]
fn an_acl_change_clears_cached_decisions() {
    let principal = Principal::user("alice");
    let subject = Subject {
        principal: &principal,
        address: "10.0.0.1".parse().unwrap(),
    };
    let (id, name) = (TopicId([1; 16]), "orders");
    let allow = acl(
        Permission::Allow,
        Operation::Write,
        PatternType::Literal,
        "orders",
    );
    let mut cluster = cluster_with(std::slice::from_ref(&allow));
    let mut cache = PermissionCache::default();
    let before = Rules::new(&cluster, Policy::default());
    for _ in 0..2 {
        assert!(cache.allows(&before, subject, Operation::Write, id, name));
        assert!(!cache.allows(&before, subject, Operation::Read, id, name));
    }
    change(&mut cluster, vec![AclFilter::exact(&allow)], Vec::new());
    let after = Rules::new(&cluster, Policy::default());
    assert!(!cache.allows(&after, subject, Operation::Write, id, name));
}

/// A host in a later release's format, which this release cannot parse, fails closed.
#[test]
fn unreadable_rules_grant_nothing() {
    let principal = Principal::user("alice");
    let subject = Subject {
        principal: &principal,
        address: "10.0.0.1".parse().unwrap(),
    };
    let from = |permission| Acl {
        host: "zone:a".to_owned(),
        ..acl(permission, Operation::Read, PatternType::Literal, "t")
    };
    let any_host = acl(
        Permission::Allow,
        Operation::Read,
        PatternType::Literal,
        "t",
    );
    let allows = |acls: &[Acl]| {
        let rules = Rules::new(&cluster_with(acls), Policy::default());
        rules.allows(subject, Operation::Read, Resource::topic("t"))
    };
    assert!(!allows(&[from(Permission::Allow)]));
    assert!(allows(std::slice::from_ref(&any_host)));
    assert!(!allows(&[any_host, from(Permission::Deny)]));
}
