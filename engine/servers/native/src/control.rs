//! Handles native control requests and builds their responses.

use std::rc::Rc;

use millrace_controller::QUIC_LISTENER;
use millrace_model::{ErrorCode, LogId, Offset, ProducerEpoch};
use millrace_net::transport::SendStream;
use millrace_operations::backup;
use millrace_operations::cluster_queries::ClusterQueries;
use millrace_operations::inter_broker::legacy;
use millrace_operations::observe::workload;
use millrace_operations::observe::{self, PageError};
use millrace_operations::operations::names::TopicRef;
use millrace_operations::operations::readers::Isolation;
use millrace_operations::operations::records::{self, FoundOffset, PartitionStatus, Position};
use millrace_operations::operations::settings::{self, Subject};
use millrace_operations::operations::topics::{self, NewTopic, Placement};
use millrace_operations::operations::{Caller, Intent, broker_settings, client_settings};
use millrace_operations::queues::{append_dead_letters, append_letters};
use millrace_replication::Rejection;
use millrace_replication::cluster::{Broker, BrokerState, ClusterTopic, Operation, Partition};
use millrace_security::rules::Resource;
use millrace_services::recovery;
use millrace_shard::metrics::{Counter, Exposition};
use millrace_shard::shard::pace::offload;
use millrace_shard::shard::{Shard, overrides, topic_settings_of};
use millrace_wire::{
    AccessTold, BrokerInfo, GroupResponse, LogRequest, OffsetSpec, PartitionLeader,
    PartitionReplicas, PartitionState, QueueResponse, Request, Response, StreamKind, TopicConfig,
    TopicDescription, encode,
};

use super::access;
use super::cluster;
use super::connections::NativeConnection;
use super::consume::position;
use super::groups;
use super::metadata;
use super::order::Place;
use super::stream::{AbortReason, finish, reject, reset};
use super::transactions;

/// Handles one request and ends its stream.
pub(super) async fn serve(
    shard: Rc<Shard>,
    caller: Caller<'_>,
    connection: &NativeConnection,
    request: Request,
    place: Option<Place>,
    send: SendStream,
) {
    connection.attribute_once(shard.metrics());
    let response = match caller.broker().and_then(|_| legacy::decode(&request)) {
        Some(request) => super::peers::respond(&shard, &caller, request).await,
        None => handle_request(&shard, &caller, connection, request).await,
    };
    // A client that does not read this response must not delay its later requests.
    drop(place);
    respond(&shard, response, send).await;
}

/// Sends a response and ends its stream.
pub(super) async fn respond(
    shard: &Shard,
    response: Result<Response, Rejection>,
    mut send: SendStream,
) {
    let encoded = async {
        let response = response?;
        let encoding = offload(item_count(&response), move || {
            encode(StreamKind::Control, &response)
        });
        let too_long =
            |error| Rejection::new(ErrorCode::MessageTooLarge, format!("the response: {error}"));
        encoding.await.map_err(too_long)
    };
    let encoded = encoded.await;
    shard.metrics().count(Counter::Requests);
    let bytes = match encoded {
        Ok(bytes) => bytes,
        Err(rejection) => {
            shard.metrics().count(Counter::RequestErrors);
            return reject(&mut send, rejection).await;
        }
    };
    match send.write_chunk(bytes).await.map_err(AbortReason::from) {
        Ok(()) => finish(&mut send).await,
        Err(AbortReason::Reset(code)) => reset(&mut send, code),
        Err(AbortReason::Disconnected | AbortReason::Drain) => {}
    }
}

/// Counts the entries of a response that may be large.
fn item_count(response: &Response) -> usize {
    match response {
        Response::Metadata(metadata) => metadata.topics.iter().map(|it| it.leaders.len()).sum(),
        Response::Topic(topic) => topic.partitions.len(),
        Response::Group(response) => match &**response {
            GroupResponse::Listed(groups) | GroupResponse::ListedPart { groups, .. } => {
                groups.len()
            }
            GroupResponse::Offsets(offsets) => offsets.len(),
            GroupResponse::Described(group) => group.members.len(),
            _ => 0,
        },
        Response::Queue(response) => match &**response {
            QueueResponse::Partitions(partitions) => partitions.len(),
            _ => 0,
        },
        Response::Access(reply) => match &**reply {
            AccessTold::Rules(rules) => rules.len(),
            AccessTold::Users(users) => users.len(),
            _ => 0,
        },
        _ => 0,
    }
}

async fn handle_request(
    shard: &Rc<Shard>,
    caller: &Caller<'_>,
    connection: &NativeConnection,
    request: Request,
) -> Result<Response, Rejection> {
    match request {
        Request::Metadata { topics } => {
            shard.suspicions_resolved().await;
            let metadata = metadata::describe(shard, caller, topics.as_deref()).await;
            metadata.map(Response::Metadata)
        }
        Request::MetadataAfter { after } => Ok(Response::Metadata(
            metadata::page(shard, caller, &after).await,
        )),
        Request::CreateTopic {
            name,
            partitions,
            replication,
            configs,
        } => {
            let topic = NewTopic {
                name,
                placement: Placement::Automatic {
                    partitions,
                    replication: replication.map(usize::from),
                },
                settings: configs,
            };
            let created = topics::create(shard, caller, topic, Intent::Apply).await?;
            Ok(Response::TopicCreated(created.id))
        }
        Request::DeleteTopic { name } => {
            topics::delete(shard, caller, TopicRef::Name(&name)).await?;
            Ok(Response::Done)
        }
        Request::AlterTopic {
            name,
            partitions,
            configs,
        } => alter_topic(shard, caller, name, partitions, configs).await,
        Request::DescribeTopic { name } => {
            caller.authorize(Operation::DescribeConfigs, Resource::topic(&name))?;
            let topic = topics::describe(shard, caller, &name)?;
            Ok(Response::Topic(topic_to_wire(shard, &topic)))
        }
        Request::DeleteRecords { log, before } => delete_records(shard, caller, log, before).await,
        Request::ListOffset { log, at } => list_offset(shard, caller, log, at).await,
        Request::DescribePartition { log } => {
            let status = records::describe(shard, caller, log).await?;
            Ok(Response::Partition(partition_to_wire(log, &status)))
        }
        Request::InitProducerId => producer_id(shard, caller).await,
        Request::Metrics => {
            caller.authorize(Operation::Describe, Resource::CLUSTER)?;
            let text = observe::metrics(shard, Exposition::OpenMetrics).await;
            text.map(Response::Text)
        }
        Request::Group(request) => groups::respond(shard, caller, *request).await,
        Request::Observe { path } => {
            let resource =
                observe::problems_topic(&path).map_or(Resource::CLUSTER, Resource::topic);
            caller.authorize(Operation::Describe, resource)?;
            observe(shard, caller, &path).await
        }
        Request::Cluster(requested) => cluster::respond(shard, caller, requested).await,
        Request::Transaction(request) => {
            let response = transactions::respond(shard, caller, *request).await?;
            Ok(Response::Transaction(Box::new(response)))
        }
        Request::Queue(request) => {
            let response = Box::pin(super::queues::respond(shard, caller, *request)).await?;
            Ok(Response::Queue(Box::new(response)))
        }
        Request::Restore(request) => Box::pin(backup::respond_json(shard, caller, &request))
            .await
            .map(Response::Text),
        Request::Mirror(request) => {
            millrace_operations::mirror::handle_request(shard, caller, &request)
                .await
                .map(Response::Text)
        }
        Request::Logs(request) => {
            match *request {
                LogRequest::Scrub { .. } => {
                    caller.authorize(Operation::Alter, Resource::CLUSTER)?
                }
                _ if caller.broker().is_none() => return Err(super::peers::not_a_broker()),
                LogRequest::Describe(_) | LogRequest::Read { .. } | LogRequest::Find { .. } => {}
            }
            let response = recovery::respond(shard, *request).await?;
            Ok(Response::Logs(Box::new(response)))
        }
        Request::Access(requested) => access::respond(shard, caller, *requested).await,
        // Login state belongs to the connection.
        Request::Login(message) => {
            connection
                .login()
                .step(shard, connection.connection(), &message)
                .await
        }
        // The connection has already recorded the client id.
        Request::Introduce { .. } => Ok(Response::Done),
        Request::Relay(relayed) if caller.broker().is_some() => {
            shard.relays().relay(*relayed).await
        }
        Request::DeadLetters(letters) if caller.broker().is_some() => {
            let (log, batch) = *letters;
            append_dead_letters(shard, log, batch).await?;
            Ok(Response::Done)
        }
        Request::AppendLetters(letters) if caller.broker().is_some() => {
            let last = Box::pin(append_letters(shard, *letters)).await?;
            Ok(last.map_or(Response::Done, |it| Response::LastLetters(Box::new(it))))
        }
        // A broker's `Peer` request is handled before this point.
        Request::Peer(_)
        | Request::Relay(_)
        | Request::DeadLetters(_)
        | Request::AppendLetters(_) => Err(super::peers::not_a_broker()),
    }
}

pub(super) fn leader_to_wire(partition: &Partition) -> PartitionLeader {
    PartitionLeader {
        broker: partition.leader,
        epoch: partition.leader_epoch,
    }
}

pub(super) fn broker_to_wire(broker: &Broker) -> BrokerInfo {
    let quic = broker.endpoint(QUIC_LISTENER);
    BrokerInfo {
        id: broker.id,
        address: quic.map(|quic| (quic.host.clone(), quic.port)),
        shards: broker.shards,
        rack: broker.rack.clone(),
        serves: broker.state != BrokerState::Fenced,
    }
}

async fn alter_topic(
    shard: &Shard,
    caller: &Caller<'_>,
    name: String,
    partitions: Option<u32>,
    configs: Vec<(String, Option<String>)>,
) -> Result<Response, Rejection> {
    let changes_settings = !configs.is_empty() || partitions.is_none();
    let is_known = topics::describe(shard, caller, &name).is_ok();
    if let Some(total) = partitions.filter(|_| changes_settings && is_known) {
        // Validate first, so that both changes are applied or neither.
        topics::add_partitions(shard, caller, &name, total, None, Intent::ValidateOnly).await?;
    }
    if changes_settings {
        let settings = settings::Resource::of(shard, Subject::Topic(name.clone()));
        settings.change(caller, configs, Intent::Apply).await?;
    }
    if let Some(total) = partitions {
        topics::add_partitions(shard, caller, &name, total, None, Intent::Apply).await?;
    }
    Ok(Response::Done)
}

fn topic_to_wire(shard: &Shard, topic: &ClusterTopic) -> TopicDescription {
    let is_default = |name: &str| !overrides(topic, name);
    let entries = topic_settings_of(shard, topic).entries().into_iter();
    let configs = entries.map(|(name, value)| TopicConfig {
        is_default: is_default(name),
        name: name.to_owned(),
        value,
    });
    let partitions = topic.partitions.iter().map(|partition| PartitionReplicas {
        leader: leader_to_wire(partition),
        replicas: partition.replicas.clone(),
        in_sync: partition.in_sync.clone(),
    });
    TopicDescription {
        configs: configs.collect(),
        partitions: partitions.collect(),
    }
}

async fn delete_records(
    shard: &Rc<Shard>,
    caller: &Caller<'_>,
    log: LogId,
    before: Option<Offset>,
) -> Result<Response, Rejection> {
    let deleted = records::delete_before(shard, caller, vec![Ok((log, before))]).await;
    single_result(deleted).map(offset_to_wire)
}

async fn list_offset(
    shard: &Rc<Shard>,
    caller: &Caller<'_>,
    log: LogId,
    at: OffsetSpec,
) -> Result<Response, Rejection> {
    let mut found = find_offset(shard, caller, log, position(at)).await?;
    if found.is_none() {
        // No record is that recent, so return the end of the log.
        found = find_offset(shard, caller, log, Position::Latest).await?;
    }
    Ok(offset_to_wire(found.expect("every log has an end")))
}

fn offset_to_wire(found: FoundOffset) -> Response {
    Response::Offset {
        offset: found.offset,
        timestamp: found.timestamp,
        leader_epoch: found.leader_epoch,
    }
}

async fn find_offset(
    shard: &Rc<Shard>,
    caller: &Caller<'_>,
    log: LogId,
    position: Position,
) -> Result<Option<FoundOffset>, Rejection> {
    let query = vec![Ok((log, (position, None)))];
    single_result(records::find_offsets(shard, caller, Isolation::Committed, query).await)
}

/// Returns the result of a single query.
fn single_result<T>(mut responses: Vec<Result<T, Rejection>>) -> Result<T, Rejection> {
    responses.pop().expect("there is one result per query")
}

fn partition_to_wire(log: LogId, status: &PartitionStatus) -> PartitionState {
    PartitionState {
        partition: log.partition,
        shard: status.shard,
        log_start: status.log_start,
        high_watermark: status.high_watermark,
        log_end: status.log_end,
        leader_epoch: status.leader_epoch,
        segments: u32::try_from(status.segments).unwrap_or(u32::MAX),
        bytes: status.bytes,
    }
}

async fn producer_id(shard: &Shard, caller: &Caller<'_>) -> Result<Response, Rejection> {
    let id = records::new_producer(shard, caller).await?;
    Ok(Response::ProducerId {
        id,
        epoch: ProducerEpoch(0),
    })
}

async fn observe(
    shard: &Rc<Shard>,
    caller: &Caller<'_>,
    path: &str,
) -> Result<Response, Rejection> {
    if path == "/settings" {
        let overrides = Box::pin(broker_settings::overrides_json(shard, caller));
        return overrides.await.map(Response::Text);
    }
    if let Some(request) = path.strip_prefix(client_settings::PATH) {
        let response = client_settings::respond_json(shard, caller, request).await;
        return response.map(Response::Text);
    }
    let may_describe = |topic: &str| caller.can(Operation::Describe, Resource::topic(topic));
    let page = match path.split_once('?').unwrap_or((path, "")) {
        ("/workload", query) => Box::pin(workload::traffic(shard, query, caller)).await,
        ("/batches", query) => Box::pin(workload::batches(shard, query, caller)).await,
        _ => ClusterQueries::new(shard).page(path, &may_describe).await,
    };
    page.map(|page| Response::Text(page.text)).map_err(|error| {
        let code = match &error {
            PageError::Path(_) | PageError::Query(_) => ErrorCode::InvalidRequest,
            PageError::Missing(_) => ErrorCode::UnknownTopicOrPartition,
            PageError::Busy(_) => ErrorCode::ThrottlingQuotaExceeded,
            PageError::Peer(_) => ErrorCode::UnknownServerError,
            PageError::Shard(rejection) => rejection.code,
        };
        Rejection::new(code, error.to_string())
    })
}
