//! The required permissions of each Kafka API.

use millrace_kafka::ApiKey;
use millrace_model::ErrorCode;

use super::DenialMode::{Omitted, Part};
use super::permissions::*;
use super::rejections::*;
use super::{Condition, Need, Requirement, always, when};

const DESCRIBES_TOPICS: &[Need] = &[
    when(Condition::NamesTopics, &[DESCRIBE_TOPIC], EACH_TOPIC),
    when(Condition::FindsTopics, &[DESCRIBE_TOPIC], Omitted),
];
const IS_MEMBER: &[Need] = &[always(&[READ_GROUP], BY_GROUP)];
const ALTERS_CLUSTER: &[Need] = &[always(&[ALTER_CLUSTER], BY_CLUSTER)];
const DESCRIBES_CLUSTER: &[Need] = &[always(&[DESCRIBE_CLUSTER], BY_CLUSTER)];
const ALTERS_CONFIGS: &[Need] = &[
    when(Condition::OfTopics, &[ALTER_TOPIC_CONFIGS], EACH_TOPIC),
    when(Condition::OfGroups, &[ALTER_GROUP_CONFIGS], EACH_GROUP),
    when(Condition::OfBrokers, &[ALTER_CLUSTER_CONFIGS], EACH_CLUSTER),
];

/// Returns the permissions that a request of this API requires.
#[must_use]
pub const fn required_permissions(api: ApiKey) -> Requirement {
    let needs: &'static [Need] = match api {
        ApiKey::ApiVersions
        | ApiKey::SaslHandshake
        | ApiKey::SaslAuthenticate
        | ApiKey::RenewDelegationToken
        | ApiKey::ExpireDelegationToken
        | ApiKey::GetTelemetrySubscriptions
        | ApiKey::PushTelemetry => {
            return Requirement::Unrestricted;
        }
        // With acks=0 there is no response, so the connection is closed instead.
        ApiKey::Produce => needs![
            always(&[WRITE_TOPIC], EACH_TOPIC),
            when(
                Condition::Transactional,
                &[WRITE_TRANSACTION],
                BY_TRANSACTION
            ),
        ],
        ApiKey::Fetch | ApiKey::DescribeProducers => needs![always(&[READ_TOPIC], EACH_TOPIC)],
        ApiKey::ListOffsets => needs![always(&[DESCRIBE_TOPIC], EACH_TOPIC)],
        ApiKey::Metadata => needs![
            when(Condition::NamesTopics, &[DESCRIBE_TOPIC], EACH_TOPIC),
            when(Condition::FindsTopics, &[DESCRIBE_TOPIC], Omitted),
            when(
                Condition::CreatesTopics,
                &[CREATE_CLUSTER, CREATE_TOPIC],
                EACH_TOPIC,
            ),
        ],
        ApiKey::DescribeTopicPartitions => DESCRIBES_TOPICS,
        ApiKey::OffsetCommit => needs![
            always(&[READ_GROUP], EACH_GROUP),
            always(&[READ_TOPIC], EACH_TOPIC),
        ],
        ApiKey::OffsetFetch | ApiKey::DescribeShareGroupOffsets => needs![
            always(&[DESCRIBE_GROUP], BY_GROUP),
            when(Condition::NamesTopics, &[DESCRIBE_TOPIC], EACH_TOPIC),
            when(Condition::FindsTopics, &[DESCRIBE_TOPIC], Omitted),
        ],
        ApiKey::FindCoordinator => needs![
            when(Condition::OfGroups, &[DESCRIBE_GROUP], BY_GROUP),
            when(
                Condition::Transactional,
                &[DESCRIBE_TRANSACTION],
                BY_TRANSACTION
            ),
        ],
        ApiKey::JoinGroup | ApiKey::Heartbeat | ApiKey::LeaveGroup | ApiKey::SyncGroup => IS_MEMBER,
        ApiKey::DescribeGroups => needs![always(&[DESCRIBE_GROUP], EACH_GROUP)],
        ApiKey::ListGroups => needs![always(&[DESCRIBE_CLUSTER, DESCRIBE_GROUP], Omitted)],
        ApiKey::CreateTopics => needs![
            always(&[CREATE_CLUSTER, CREATE_TOPIC], EACH_TOPIC),
            when(
                Condition::ReturnsSettings,
                &[DESCRIBE_TOPIC_CONFIGS],
                Part(ErrorCode::TopicAuthorizationFailed),
            ),
        ],
        ApiKey::DeleteTopics => needs![always(&[DELETE_CLUSTER, DELETE_TOPIC], EACH_TOPIC)],
        ApiKey::DeleteRecords => needs![always(&[DELETE_TOPIC], EACH_TOPIC)],
        ApiKey::InitProducerId => needs![
            when(
                Condition::NotTransactional,
                &[IDEMPOTENT_WRITE, WRITE_ANY_TOPIC],
                BY_CLUSTER,
            ),
            when(
                Condition::Transactional,
                &[WRITE_TRANSACTION],
                BY_TRANSACTION
            ),
        ],
        ApiKey::OffsetForLeaderEpoch => {
            needs![always(&[DESCRIBE_TOPIC, CLUSTER_ACTION], EACH_TOPIC)]
        }
        ApiKey::DescribeConfigs => needs![
            when(Condition::OfTopics, &[DESCRIBE_TOPIC_CONFIGS], EACH_TOPIC),
            when(Condition::OfGroups, &[DESCRIBE_GROUP_CONFIGS], EACH_GROUP),
            when(
                Condition::OfBrokers,
                &[DESCRIBE_CLUSTER_CONFIGS],
                EACH_CLUSTER
            ),
        ],
        ApiKey::AlterConfigs | ApiKey::IncrementalAlterConfigs => ALTERS_CONFIGS,
        ApiKey::CreatePartitions => needs![always(&[ALTER_TOPIC], EACH_TOPIC)],
        ApiKey::DeleteGroups => needs![always(&[DELETE_GROUP], EACH_GROUP)],
        ApiKey::OffsetDelete | ApiKey::DeleteShareGroupOffsets => needs![
            always(&[DELETE_GROUP], BY_GROUP),
            always(&[READ_TOPIC], EACH_TOPIC),
        ],
        ApiKey::ElectLeaders
        | ApiKey::AlterPartitionReassignments
        | ApiKey::UpdateFeatures
        | ApiKey::UnregisterBroker
        | ApiKey::AddRaftVoter
        | ApiKey::RemoveRaftVoter
        | ApiKey::CreateAcls
        | ApiKey::DeleteAcls
        | ApiKey::AlterUserScramCredentials => ALTERS_CLUSTER,
        ApiKey::AlterReplicaLogDirs => needs![always(&[ALTER_CLUSTER], EACH_CLUSTER)],
        ApiKey::DescribeLogDirs
        | ApiKey::ListPartitionReassignments
        | ApiKey::DescribeQuorum
        | ApiKey::DescribeAcls
        | ApiKey::DescribeUserScramCredentials => DESCRIBES_CLUSTER,
        ApiKey::DescribeCluster => {
            needs![when(
                Condition::ReturnsOperations,
                &[DESCRIBE_CLUSTER],
                Omitted
            )]
        }
        ApiKey::DescribeClientQuotas | ApiKey::ListConfigResources => {
            needs![always(&[DESCRIBE_CLUSTER_CONFIGS], BY_CLUSTER)]
        }
        ApiKey::AlterClientQuotas => needs![always(&[ALTER_CLUSTER_CONFIGS], EACH_CLUSTER)],
        ApiKey::CreateDelegationToken => {
            needs![when(Condition::OfOtherUsers, &[CREATE_TOKENS], BY_TOKEN)]
        }
        ApiKey::DescribeDelegationToken => needs![when(
            Condition::OfOtherUsers,
            &[DESCRIBE_TOKEN, DESCRIBE_TOKENS],
            Omitted
        )],
        ApiKey::ShareGroupHeartbeat => needs![
            always(&[READ_GROUP], BY_GROUP),
            when(Condition::NamesTopics, &[DESCRIBE_TOPIC], BY_TOPIC),
        ],
        ApiKey::ShareFetch | ApiKey::ShareAcknowledge | ApiKey::AlterShareGroupOffsets => needs![
            always(&[READ_GROUP], BY_GROUP),
            always(&[READ_TOPIC], EACH_TOPIC),
        ],
        ApiKey::AddPartitionsToTxn => needs![
            always(&[WRITE_TRANSACTION], BY_TRANSACTION),
            always(&[WRITE_TOPIC], EACH_TOPIC),
        ],
        ApiKey::AddOffsetsToTxn => needs![
            always(&[WRITE_TRANSACTION], BY_TRANSACTION),
            always(&[READ_GROUP], BY_GROUP),
        ],
        ApiKey::EndTxn => needs![always(&[WRITE_TRANSACTION], BY_TRANSACTION)],
        ApiKey::TxnOffsetCommit => needs![
            always(&[WRITE_TRANSACTION], BY_TRANSACTION),
            always(&[READ_GROUP], BY_GROUP),
            always(&[READ_TOPIC], EACH_TOPIC),
        ],
        // Brokers do not use this API among themselves, so the sender is an administrator who
        // aborts a hanging transaction.
        ApiKey::WriteTxnMarkers => ALTERS_CLUSTER,
        ApiKey::DescribeTransactions => needs![always(&[DESCRIBE_TRANSACTION], EACH_TRANSACTION)],
        ApiKey::ListTransactions => needs![always(&[DESCRIBE_TRANSACTION], Omitted)],
        // Without the right to create an internal topic, the response has a status but no error.
        ApiKey::StreamsGroupHeartbeat => needs![
            always(&[READ_GROUP], BY_GROUP),
            when(Condition::NamesTopics, &[DESCRIBE_TOPIC], BY_TOPIC),
        ],
        ApiKey::StreamsGroupDescribe => needs![
            always(&[DESCRIBE_GROUP], EACH_GROUP),
            always(&[DESCRIBE_TOPIC], EACH_TOPIC),
        ],
        ApiKey::ConsumerGroupHeartbeat => needs![
            always(&[READ_GROUP], BY_GROUP),
            when(Condition::NamesTopics, &[DESCRIBE_TOPIC], BY_TOPIC),
            when(Condition::FindsTopics, &[DESCRIBE_TOPIC], Omitted),
        ],
        // If any of a group's topics may not be described, the group is returned without members.
        ApiKey::ConsumerGroupDescribe | ApiKey::ShareGroupDescribe => needs![
            always(&[DESCRIBE_GROUP], EACH_GROUP),
            always(&[DESCRIBE_TOPIC], EACH_TOPIC),
        ],
    };
    Requirement::Needs(needs)
}

#[cfg(test)]
mod tests {
    use super::super::{DenialMode, RequiredPermission, ResourceScope};
    use super::*;
    use crate::rules::operations_of;

    /// Checks that every required permission is one that a rule can grant.
    #[test]
    fn acls_can_grant_the_permissions_of_every_api() {
        for api in ApiKey::ALL {
            let Requirement::Needs(needs) = required_permissions(*api) else {
                continue;
            };
            assert!(!needs.is_empty(), "{api:?}");
            for need in needs {
                assert!(!need.any_of.is_empty(), "{api:?}");
                for RequiredPermission {
                    operation,
                    resource,
                } in need.any_of
                {
                    let (ResourceScope::Named(kind) | ResourceScope::Any(kind)) = *resource;
                    let is_known = operations_of(kind).contains(operation);
                    // Kafka documents this permission, although its tools do not list it.
                    assert!(
                        is_known || *resource == DELETE_CLUSTER.resource,
                        "{api:?} {operation}"
                    );
                }
            }
        }
    }

    #[test]
    fn logins_and_client_telemetry_need_no_permission() {
        let unrestricted = ApiKey::ALL
            .iter()
            .filter(|api| required_permissions(**api) == Requirement::Unrestricted);
        let unrestricted: Vec<_> = unrestricted.map(|api| api.key()).collect();
        assert_eq!(unrestricted, [17, 18, 36, 39, 40, 71, 72]);
    }

    #[test]
    fn denials_have_the_error_code_of_their_resource() {
        for api in ApiKey::ALL {
            let Requirement::Needs(needs) = required_permissions(*api) else {
                continue;
            };
            for need in needs {
                let (DenialMode::Each(code) | DenialMode::Whole(code) | DenialMode::Part(code)) =
                    need.denial
                else {
                    continue;
                };
                assert!(
                    matches!(code as i16, 29..=31 | 53 | 65),
                    "{api:?}: {code:?}"
                );
            }
        }
    }
}
