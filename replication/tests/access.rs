//! Tests users, ACLs and quotas in the cluster metadata.

use millrace_model::{ClusterId, ErrorCode};
use millrace_replication::cluster::{
    ACCESS_CONTROL, Acl, AclFilter, Applied, Changed, Cluster, ClusterRequest, Command,
    CommandResult, CredentialChange, EntityName, FOUNDING_LEVEL, MAX_ACLS, Operation,
    PatternFilter, PatternType, Permission, QuotaAmount, QuotaChange, QuotaEntity, ResourceType,
    ScramCredential, ScramMechanism,
};
use millrace_replication::quorum::Index;

fn cluster(level: u16) -> Cluster {
    let mut cluster = Cluster::default();
    let create = Command::CreateCluster {
        cluster: ClusterId([1; 16]),
        level,
    };
    cluster.apply(Index(1), &create).unwrap();
    cluster
}

/// Takes a change through every step: planning, encoding, applying and storing.
fn change(cluster: &mut Cluster, request: ClusterRequest) -> Result<Applied, ErrorCode> {
    let before = cluster.clone();
    let command = cluster.plan(request).map_err(|rejection| rejection.code)?;
    let command = Command::from_bytes(&command.to_bytes()).unwrap();
    let applied = cluster.apply(cluster.applied().next(), &command);
    match &applied {
        Ok(applied) => assert_eq!(before.changes_to(cluster), applied.changes),
        Err(_) => assert_eq!(before.changes_to(cluster), []),
    }
    let restored = Cluster::from_snapshot(&cluster.to_snapshot());
    assert_eq!(restored.as_ref(), Ok(&*cluster));
    assert_eq!(restored.unwrap().fingerprint(), cluster.fingerprint());
    applied.map_err(|rejection| rejection.code)
}

fn acl(topic: &str, permission: Permission) -> Acl {
    Acl {
        resource: ResourceType::Topic,
        name: topic.to_owned(),
        pattern: PatternType::Literal,
        principal: "User:alice".to_owned(),
        host: "*".to_owned(),
        operation: Operation::Read,
        permission,
    }
}

fn alter_acls(remove: Vec<AclFilter>, add: Vec<Acl>) -> ClusterRequest {
    ClusterRequest::AlterAcls { remove, add }
}

fn acls(cluster: &Cluster) -> Vec<Acl> {
    cluster.acls().map(|acl| Acl::clone(acl)).collect()
}

fn credential(byte: u8, len: usize) -> ScramCredential {
    ScramCredential {
        iterations: 8_192,
        salt: vec![byte; 20],
        stored_key: vec![byte; len],
        server_key: vec![byte; len],
    }
}

#[test]
fn removing_one_of_three_rules_leaves_two() {
    let mut cluster = cluster(ACCESS_CONTROL);
    let deny = acl("orders", Permission::Deny);
    let allow = acl("orders", Permission::Allow);
    let other = Acl {
        principal: "User:bob".to_owned(),
        ..allow.clone()
    };
    let all_acls = vec![deny.clone(), allow.clone(), other.clone()];
    let applied = change(&mut cluster, alter_acls(Vec::new(), all_acls)).unwrap();
    assert_eq!(applied.response, CommandResult::Done);
    assert_eq!(applied.changes, [Changed::Acls]);
    let removal = AclFilter::exact(&allow);
    let applied = change(&mut cluster, alter_acls(vec![removal], Vec::new())).unwrap();
    assert_eq!(
        applied.response,
        CommandResult::AclsRemoved(vec![vec![allow]])
    );
    assert_eq!(acls(&cluster), [deny, other]);
}

#[test]
fn acls_are_replaced_atomically() {
    let mut cluster = cluster(ACCESS_CONTROL);
    let [old, new, retained] = ["old", "new", "kept"].map(|name| acl(name, Permission::Allow));
    change(
        &mut cluster,
        alter_acls(Vec::new(), vec![old.clone(), retained.clone()]),
    )
    .unwrap();
    let before = cluster.acls_version();
    let alice_filter = AclFilter {
        principal: Some("User:alice".to_owned()),
        ..AclFilter::ALL
    };
    let replacement = alter_acls(
        vec![alice_filter.clone()],
        vec![new.clone(), retained.clone()],
    );
    let applied = change(&mut cluster, replacement.clone()).unwrap();
    let removed = CommandResult::AclsRemoved(vec![vec![retained.clone(), old]]);
    assert_eq!(applied.response, removed);
    assert_eq!(acls(&cluster), [retained, new]);
    assert!(cluster.acls_version() > before);
    // Repeating the change leaves the version unchanged, so no reload is needed.
    let version = cluster.acls_version();
    assert_eq!(change(&mut cluster, replacement).unwrap().changes, []);
    assert_eq!(cluster.acls_version(), version);
    change(&mut cluster, alter_acls(vec![alice_filter], Vec::new())).unwrap();
    assert_eq!((cluster.acls().len(), cluster.acls_version()), (0, 0));
}

#[test]
fn a_request_with_one_invalid_acl_changes_nothing() {
    let mut cluster = cluster(ACCESS_CONTROL);
    let untyped = Acl {
        principal: "alice".to_owned(),
        ..acl("orders", Permission::Allow)
    };
    let request = alter_acls(Vec::new(), vec![acl("orders", Permission::Deny), untyped]);
    assert_eq!(
        change(&mut cluster, request),
        Err(ErrorCode::InvalidRequest)
    );
    assert_eq!(cluster.acls().len(), 0);
}

#[test]
fn the_acl_count_is_limited() {
    let mut cluster = cluster(ACCESS_CONTROL);
    let numbered_acl = |number: usize| acl(&format!("{number}"), Permission::Allow);
    let all_acls = (0..MAX_ACLS).map(numbered_acl).collect();
    let fill = Command::AlterAcls {
        remove: Vec::new(),
        add: all_acls,
    };
    cluster.apply(Index(2), &fill).unwrap();
    let one_more = alter_acls(Vec::new(), vec![numbered_acl(MAX_ACLS)]);
    let rejected = cluster.dry_run(one_more.clone()).unwrap_err();
    assert_eq!(rejected.code, ErrorCode::PolicyViolation);
    let removal = AclFilter::exact(&numbered_acl(0));
    assert_eq!(
        cluster.dry_run(alter_acls(vec![removal], vec![numbered_acl(MAX_ACLS)])),
        Ok(())
    );
    // The response lists the deleted ACLs and cannot hold this many.
    let rejected = cluster.dry_run(alter_acls(vec![AclFilter::ALL], Vec::new()));
    assert_eq!(rejected.unwrap_err().code, ErrorCode::InvalidRequest);
    let wide = AclFilter {
        pattern: PatternFilter::Match,
        name: Some("no".to_owned()),
        ..AclFilter::ALL
    };
    let runs = Vec::from_iter(AclFilter::runs(&vec![wide.clone(); 450]).map(<[_]>::len));
    assert_eq!(runs, [200, 200, 50]);
    let rejected = cluster.dry_run(alter_acls(vec![wide; 201], Vec::new()));
    assert_eq!(rejected.unwrap_err().code, ErrorCode::InvalidRequest);
}

#[test]
fn a_user_exists_until_its_last_credential_is_deleted() {
    let mut cluster = cluster(ACCESS_CONTROL);
    let mut alter = |changes: &[(ScramMechanism, Option<ScramCredential>)]| {
        let changes = changes.iter().cloned();
        let request = ClusterRequest::AlterUser {
            name: "alice".to_owned(),
            changes: changes
                .map(|(mechanism, credential)| CredentialChange {
                    mechanism,
                    credential,
                })
                .collect(),
        };
        let applied = change(&mut cluster, request)?;
        Ok((applied.changes.len(), cluster.users().len()))
    };
    let (sha256, sha512) = (ScramMechanism::Sha256, ScramMechanism::Sha512);
    let credentials = [
        (sha256, Some(credential(1, 32))),
        (sha512, Some(credential(2, 64))),
    ];
    assert_eq!(alter(&[(sha256, None)]), Err(ErrorCode::ResourceNotFound));
    assert_eq!(alter(&credentials), Ok((1, 1)));
    assert_eq!(alter(&credentials), Ok((0, 1)));
    assert_eq!(
        alter(&[(sha256, Some(credential(1, 64)))]),
        Err(ErrorCode::UnacceptableCredential)
    );
    assert_eq!(alter(&[(sha256, None)]), Ok((1, 1)));
    assert_eq!(alter(&[(sha512, None)]), Ok((1, 0)));
}

#[test]
fn passwords_are_redacted() {
    let command = Command::AlterUser {
        name: "alice".to_owned(),
        changes: vec![CredentialChange {
            mechanism: ScramMechanism::Sha256,
            credential: Some(credential(77, 32)),
        }],
    };
    let mut cluster = cluster(ACCESS_CONTROL);
    cluster.apply(Index(2), &command).unwrap();
    for text in [format!("{command:?}"), format!("{cluster:#?}")] {
        assert!(text.contains("[hidden]") && !text.contains("77"), "{text}");
    }
}

#[test]
fn quotas_are_set_and_removed_by_key() {
    let mut cluster = cluster(ACCESS_CONTROL);
    let entity = QuotaEntity::User(EntityName::Default);
    let mut alter = |key: &str, amount: Option<f64>| {
        let request = ClusterRequest::AlterQuotas {
            entity: entity.clone(),
            changes: vec![QuotaChange {
                key: key.to_owned(),
                amount: amount.and_then(QuotaAmount::new),
            }],
        };
        change(&mut cluster, request).unwrap();
        let quotas = cluster.quotas().flat_map(|(_, values)| values);
        quotas
            .map(|value| (value.key.clone(), value.amount.get()))
            .collect::<Vec<_>>()
    };
    let (one, other) = ("producer_byte_rate", "consumer_byte_rate");
    assert_eq!(alter(one, Some(5.0)), [(one.to_owned(), 5.0)]);
    assert_eq!(alter(other, Some(0.5)).len(), 2);
    assert_eq!(alter(one, None), [(other.to_owned(), 0.5)]);
    assert_eq!(alter(one, None).len(), 1, "the quota was already removed");
    assert_eq!(alter(other, None), []);
    for invalid in [0.0, -1.0, f64::NAN, f64::INFINITY] {
        assert_eq!(QuotaAmount::new(invalid), None);
    }
}

/// Brokers of earlier releases can participate until a feature that they lack is requested.
#[test]
fn earlier_versions_read_a_cluster_without_users() {
    let open = cluster(FOUNDING_LEVEL);
    assert_eq!(open.to_snapshot()[4..6], [1, 0]);
    let mut secured = open.clone();
    let request = alter_acls(Vec::new(), vec![acl("orders", Permission::Allow)]);
    let rejected = secured.plan(request.clone()).unwrap_err();
    assert!(
        rejected.message.contains("millrace.version=4"),
        "{rejected}"
    );
    let level = Command::SetFeatureLevel {
        level: ACCESS_CONTROL,
    };
    secured.apply(Index(2), &level).unwrap();
    assert_eq!(secured.to_snapshot()[4..6], [1, 0]);
    change(&mut secured, request).unwrap();
    assert_eq!(secured.to_snapshot()[4..6], [3, 0]);
    change(&mut secured, alter_acls(vec![AclFilter::ALL], Vec::new())).unwrap();
    assert_eq!(secured.to_snapshot()[4..6], [1, 0]);
}
