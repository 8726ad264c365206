//! Tests deletions of users and ACLs that reach two brokers at the same time.

use millrace_model::{BrokerId, ErrorCode};
use millrace_replication::cluster::{
    ACCESS_CONTROL, Acl, AclFilter, ClusterRequest, Command, CredentialChange, Operation,
    PatternType, Permission, ResourceType, ScramCredential, ScramMechanism,
};

use super::cluster::{image, request, start_cluster};
use super::voters::propose;
use super::world::World;

const BROKER_1: BrokerId = BrokerId(1);

fn user(name: &str, exists: bool) -> ClusterRequest {
    let credential = ScramCredential {
        iterations: 8_192,
        salt: vec![1; 20],
        stored_key: vec![1; 32],
        server_key: vec![1; 32],
    };
    ClusterRequest::AlterUser {
        name: name.to_owned(),
        changes: vec![CredentialChange {
            mechanism: ScramMechanism::Sha256,
            credential: exists.then_some(credential),
        }],
    }
}

fn acl(topic: &str, exists: bool) -> ClusterRequest {
    let acl = Acl {
        resource: ResourceType::Topic,
        name: topic.to_owned(),
        pattern: PatternType::Literal,
        principal: "User:alice".to_owned(),
        host: "*".to_owned(),
        operation: Operation::Read,
        permission: Permission::Allow,
    };
    let (remove, add) = match exists {
        true => (Vec::new(), vec![acl]),
        false => (vec![AclFilter::exact(&acl)], Vec::new()),
    };
    ClusterRequest::AlterAcls { remove, add }
}

/// Creates two items and deletes them through two brokers at once. One deletion must be rejected.
fn after_two_deletions(seed: u64, change: fn(&str, bool) -> ClusterRequest) -> World {
    let world = start_cluster(seed);
    let level = ACCESS_CONTROL;
    propose(&world, BROKER_1, Command::SetFeatureLevel { level });
    for name in ["a", "b"] {
        request(&world, BROKER_1, change(name, true)).unwrap();
    }
    let delete = |at, name| {
        let (client, deletion) = (
            world.nodes[&BrokerId(at)].client.clone(),
            change(name, false),
        );
        async move { client.request(deletion).await.err().map(|it| it.code) }
    };
    let deletions = futures_lite::future::zip(delete(2, "a"), delete(3, "b"));
    let mut codes = <[_; 2]>::from(world.run_to_completion(deletions));
    codes.sort_by_key(Option::is_some);
    assert_eq!(codes, [None, Some(ErrorCode::InvalidRequest)], "{seed}");
    world.advance(1_000);
    world
}

#[test]
fn concurrent_deletions_leave_one_user() {
    for seed in 0..10 {
        let world = after_two_deletions(seed, user);
        assert_eq!(image(&world, BROKER_1).users().len(), 1);
    }
}

#[test]
fn concurrent_deletions_leave_one_acl() {
    for seed in 0..10 {
        let world = after_two_deletions(seed, acl);
        assert_eq!(image(&world, BROKER_1).acls().count(), 1);
    }
}
