//! Authorizes requests that need a cluster permission, as listed in the requirements table.

use millrace_kafka::{
    AclCreationResult, AlterClientQuotasResponse, AlterPartitionReassignmentsResponse,
    AlterQuotaResult, AlterUserScramCredentialsResponse, AlterUserScramCredentialsResult, ApiKey,
    CreateAclsResponse, DeleteAclsFilterResult, DeleteAclsResponse, DescribeAclsResponse,
    DescribeClientQuotasResponse, DescribeLogDirsResponse, DescribeQuorumResponse,
    DescribeUserScramCredentialsResponse, ElectLeadersResponse, ListConfigResourcesResponse,
    ListPartitionReassignmentsResponse, Request, Response, UnregisterBrokerResponse,
    UpdateFeaturesResponse, WritableTxnMarker, WritableTxnMarkerPartitionResult,
    WritableTxnMarkerResult, WritableTxnMarkerTopic, WritableTxnMarkerTopicResult,
    WriteTxnMarkersResponse,
};
use millrace_replication::Refusal;
use millrace_replication::cluster::{Operation, ResourceType};
use millrace_security::requirements::{Need, On, Requirement, Right, When, needs_of};
use millrace_security::rules::Resource;

use super::Refused;
use crate::kafka::distinct::distinct;
use crate::operations::Caller;

/// Rejects a request if its client lacks the required cluster permission.
pub(super) fn judge(caller: &Caller<'_>, request: &Request) -> Result<(), Refused> {
    let Some(operation) = needed(request.api()) else {
        return Ok(());
    };
    let allowed = caller.may(operation, Resource::CLUSTER);
    allowed.map_err(|refusal| refused(request, &refusal))
}

/// Returns the cluster permission that an API always requires, if that is its only requirement.
fn needed(api: ApiKey) -> Option<Operation> {
    let Requirement::Needs(needs) = needs_of(api) else {
        return None;
    };
    match needs {
        [
            Need {
                when: When::Always,
                any_of:
                    [
                        Right {
                            operation,
                            on: On::Named(ResourceType::Cluster),
                        },
                    ],
                ..
            },
        ] => Some(*operation),
        _ => None,
    }
}

/// Builds the error response, if the API has an error field.
fn refused(request: &Request, refusal: &Refusal) -> Refused {
    let error_code = refusal.code as i16;
    let error_message = Some(refusal.message.clone());
    let response: Response = match request {
        Request::ElectLeaders(_) => ElectLeadersResponse {
            error_code,
            ..Default::default()
        }
        .into(),
        Request::AlterPartitionReassignments(_) => AlterPartitionReassignmentsResponse {
            error_code,
            error_message,
            ..Default::default()
        }
        .into(),
        Request::ListPartitionReassignments(_) => ListPartitionReassignmentsResponse {
            error_code,
            error_message,
            ..Default::default()
        }
        .into(),
        Request::UpdateFeatures(_) => UpdateFeaturesResponse {
            error_code,
            error_message,
            ..Default::default()
        }
        .into(),
        Request::UnregisterBroker(_) => UnregisterBrokerResponse {
            error_code,
            error_message,
            ..Default::default()
        }
        .into(),
        Request::DescribeQuorum(_) => DescribeQuorumResponse {
            error_code,
            error_message,
            ..Default::default()
        }
        .into(),
        Request::DescribeLogDirs(_) => DescribeLogDirsResponse {
            error_code,
            ..Default::default()
        }
        .into(),
        Request::ListConfigResources(_) => ListConfigResourcesResponse {
            error_code,
            ..Default::default()
        }
        .into(),
        Request::DescribeAcls(_) => DescribeAclsResponse {
            error_code,
            error_message,
            ..Default::default()
        }
        .into(),
        Request::DescribeUserScramCredentials(_) => DescribeUserScramCredentialsResponse {
            error_code,
            error_message,
            ..Default::default()
        }
        .into(),
        Request::DescribeClientQuotas(_) => DescribeClientQuotasResponse {
            error_code,
            error_message,
            ..Default::default()
        }
        .into(),
        request => return refused_each(request, (error_code, error_message)),
    };
    Some(Box::new(response))
}

/// Builds the error response for an API that has only per-item error codes.
fn refused_each(request: &Request, (code, message): (i16, Option<String>)) -> Refused {
    let response: Response = match request {
        Request::CreateAcls(request) => {
            let result = AclCreationResult {
                error_code: code,
                error_message: message,
            };
            CreateAclsResponse {
                results: vec![result; request.creations.len()],
                ..Default::default()
            }
            .into()
        }
        Request::DeleteAcls(request) => {
            let result = DeleteAclsFilterResult {
                error_code: code,
                error_message: message,
                ..Default::default()
            };
            DeleteAclsResponse {
                filter_results: vec![result; request.filters.len()],
                ..Default::default()
            }
            .into()
        }
        Request::AlterUserScramCredentials(request) => {
            let upserted = request.upsertions.iter().map(|user| &user.name);
            let deleted = request.deletions.iter().map(|user| &user.name);
            let users = distinct(upserted.chain(deleted), |name| *name);
            let result = |user: &String| AlterUserScramCredentialsResult {
                user: user.clone(),
                error_code: code,
                error_message: message.clone(),
            };
            AlterUserScramCredentialsResponse {
                results: users.map(result).collect(),
                ..Default::default()
            }
            .into()
        }
        Request::WriteTxnMarkers(request) => {
            let topic = |it: &WritableTxnMarkerTopic| WritableTxnMarkerTopicResult {
                name: it.name.clone(),
                partitions: (it.partition_indexes.iter())
                    .map(|partition_index| WritableTxnMarkerPartitionResult {
                        partition_index: *partition_index,
                        error_code: code,
                    })
                    .collect(),
            };
            let marker = |it: &WritableTxnMarker| WritableTxnMarkerResult {
                producer_id: it.producer_id,
                topics: it.topics.iter().map(topic).collect(),
            };
            WriteTxnMarkersResponse {
                markers: request.markers.iter().map(marker).collect(),
            }
            .into()
        }
        Request::AlterClientQuotas(request) => {
            let result = |entity| AlterQuotaResult {
                error_code: code,
                error_message: message.clone(),
                entity,
            };
            let entries = request.entries.iter().map(|entry| entry.entity.clone());
            AlterClientQuotasResponse {
                entries: entries.map(result).collect(),
                ..Default::default()
            }
            .into()
        }
        _ => return None,
    };
    Some(Box::new(response))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rights_with_the_cluster_are_those_of_the_table() {
        assert_eq!(needed(ApiKey::CreateAcls), Some(Operation::Alter));
        assert_eq!(needed(ApiKey::DescribeQuorum), Some(Operation::Describe));
        assert_eq!(needed(ApiKey::CreateTopics), None, "a topic's is enough");
        assert_eq!(needed(ApiKey::Metadata), None);
    }
}
