//! Tests deletions of users and ACLs that reach two brokers at the same time.

use millrace_model::{BrokerId, ErrorCode};
use millrace_replication::cluster::{
    ACCESS_CONTROL, Acl, AclFilter, ClusterRequest, Command, CredentialChange, Operation,
    PatternType, Permission, ResourceType, ScramCredential, ScramMechanism,
};

use super::cluster::{image, request, started};
use super::voters::propose;
use super::world::World;

const ONE: BrokerId = BrokerId(1);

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
        false => (vec![AclFilter::exactly(&acl)], Vec::new()),
    };
    ClusterRequest::AlterAcls { remove, add }
}

/// Creates two items and deletes them through two brokers at once. One deletion must be rejected.
fn after_two_deletions(seed: u64, change: fn(&str, bool) -> ClusterRequest) -> World {
    let world = started(seed);
    let level = ACCESS_CONTROL;
    propose(&world, ONE, Command::SetFeatureLevel { level });
    for name in ["a", "b"] {
        request(&world, ONE, change(name, true)).unwrap();
    }
    let delete = |at, name| {
        let (client, deletion) = (
            world.nodes[&BrokerId(at)].client.clone(),
            change(name, false),
        );
        async move { client.request(deletion).await.err().map(|it| it.code) }
    };
    let both = futures_lite::future::zip(delete(2, "a"), delete(3, "b"));
    let mut codes = <[_; 2]>::from(world.run_to_completion(both));
    codes.sort_by_key(Option::is_some);
    assert_eq!(codes, [None, Some(ErrorCode::InvalidRequest)], "{seed}");
    world.pass(1_000);
    world
}

#[test]
fn concurrent_deletions_leave_one_user() {
    for seed in 0..10 {
        let world = after_two_deletions(seed, user);
        assert_eq!(image(&world, ONE).users().len(), 1);
    }
}

#[test]
fn concurrent_deletions_leave_one_acl() {
    for seed in 0..10 {
        let world = after_two_deletions(seed, acl);
        assert_eq!(image(&world, ONE).acls().count(), 1);
    }
}
