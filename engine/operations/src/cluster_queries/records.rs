//! Partition operations across the cluster. A partition is read locally if this broker has an
//! in-sync replica, and otherwise from its leader.

use std::rc::Rc;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use millrace_macros::boxed;
use millrace_model::{ErrorCode, LogId, Offset, Timestamp};
use millrace_replication::Rejection;
use millrace_runtime::collections::HashMap;

use super::query::{OffsetResult, Part, rejection};
use super::{ClusterQueries, ClusterQuery, FailedBroker, Partition};
use crate::operations::browse::{self, ReadableRange, RecordPage, RecordRange};
use crate::operations::figures::{self, Figures};
use crate::operations::produce::{self, NewRecord};
use crate::operations::readers::Isolation;
use crate::operations::records::{self, Position};
use crate::operations::{Caller, timeline};

/// The queries for one leader, with their indexes in the full list.
type Queries = (Vec<usize>, Vec<(LogId, Position)>);

impl ClusterQueries {
    /// Like [`browse::read`], for a partition on any broker.
    #[boxed]
    pub async fn read(
        self: &Rc<Self>,
        caller: &Caller<'_>,
        log: LogId,
        requested: RecordRange,
    ) -> Result<RecordPage, Rejection> {
        match self.remote_broker_for(log)? {
            None => browse::read(&self.shard, caller, log, requested).await,
            Some(broker) => {
                let query = ClusterQuery::Read(log.into(), requested);
                self.call(caller, broker, &query).await
            }
        }
    }

    /// Like [`browse::ends`], for a partition on any broker.
    #[boxed]
    pub async fn ends(
        self: &Rc<Self>,
        caller: &Caller<'_>,
        log: LogId,
    ) -> Result<ReadableRange, Rejection> {
        match self.remote_broker_for(log)? {
            None => browse::ends(&self.shard, caller, log).await,
            Some(broker) => {
                let query = ClusterQuery::PartitionEnds(log.into());
                self.call(caller, broker, &query).await
            }
        }
    }

    /// Returns part of a record's value and its total length, or `None` if the value is null.
    /// Another broker returns at most one message's worth, so the caller must request the rest.
    #[boxed]
    pub async fn value(
        self: &Rc<Self>,
        caller: &Caller<'_>,
        log: LogId,
        offset: Offset,
        from: usize,
    ) -> Result<Option<(Bytes, usize)>, Rejection> {
        let Some(broker) = self.remote_broker_for(log)? else {
            let value = browse::value(&self.shard, caller, log, offset).await?;
            return Ok(value.map(|value| (value.slice(from.min(value.len())..), value.len())));
        };
        let query = ClusterQuery::Value {
            partition: log.into(),
            offset,
            from,
        };
        let part: Part = self.call(caller, broker, &query).await?;
        let bytes = BASE64_STANDARD.decode(part.bytes);
        let bytes = bytes.map_err(|_| self.version_mismatch_error(broker))?;
        Ok(part.whole.map(|total_len| (Bytes::from(bytes), total_len)))
    }

    /// Returns the figures of the partitions that are open on a broker with an in-sync replica.
    #[boxed]
    pub async fn figures(
        self: &Rc<Self>,
        caller: &Caller<'_>,
        logs: Vec<LogId>,
    ) -> Result<(HashMap<LogId, Figures>, Vec<FailedBroker>), Rejection> {
        let (mut local, mut remote) = (Vec::new(), HashMap::<_, Vec<Partition>>::default());
        for log in logs {
            match self.remote_broker_for(log) {
                Ok(None) => local.push(log),
                Ok(Some(broker)) => remote.entry(broker).or_default().push(log.into()),
                Err(_) => {}
            }
        }
        let mut results = figures::of_open_logs(&self.shard, local).await?;
        let queries = remote.into_iter();
        let queries = queries.map(|(broker, logs)| (broker, ClusterQuery::Partitions(logs)));
        let (responses, failed_brokers) = self
            .call_each::<Vec<(Partition, Figures)>>(caller, queries)
            .await;
        for (_, response) in responses {
            results.extend(
                response
                    .into_iter()
                    .map(|(log, figures)| (log.into(), figures)),
            );
        }
        Ok((results, failed_brokers))
    }

    /// Looks up offsets on the partitions' leaders. A result is `None` if no record matches.
    #[boxed]
    pub async fn find(
        self: &Rc<Self>,
        caller: &Caller<'_>,
        queries: Vec<(LogId, Position)>,
    ) -> Vec<Result<Option<Offset>, Rejection>> {
        let mut results: Vec<Option<Result<Option<Offset>, Rejection>>> = Vec::new();
        results.resize_with(queries.len(), || None);
        let mut by_leader: HashMap<_, Queries> = HashMap::default();
        for (at, (log, position)) in queries.into_iter().enumerate() {
            match self.leader(log) {
                Ok(leader) => {
                    let (indexes, queries) = by_leader.entry(leader).or_default();
                    indexes.push(at);
                    queries.push((log, position));
                }
                Err(rejection) => results[at] = Some(Err(rejection)),
            }
        }
        for (leader, (indexes, queries)) in by_leader {
            let responses = match leader {
                None => {
                    let queries = queries.into_iter();
                    let queries = queries.map(|(log, position)| Ok((log, (position, None))));
                    let queries = queries.collect();
                    let isolation = Isolation::Committed;
                    records::find_offsets(&self.shard, caller, isolation, queries)
                        .await
                        .into_iter()
                        .map(|results| Ok(results?.map(|results| results.offset)))
                        .collect()
                }
                Some(leader) => self.find_remote(caller, leader, queries).await,
            };
            for (at, response) in indexes.into_iter().zip(responses) {
                results[at] = Some(response);
            }
        }
        let missing_result = || {
            Rejection::new(
                ErrorCode::UnknownServerError,
                "the leader returned no result",
            )
        };
        let results = results.into_iter();
        results
            .map(|response| response.unwrap_or_else(|| Err(missing_result())))
            .collect()
    }

    async fn find_remote(
        self: &Rc<Self>,
        caller: &Caller<'_>,
        leader: millrace_model::BrokerId,
        queries: Vec<(LogId, Position)>,
    ) -> Vec<Result<Option<Offset>, Rejection>> {
        let count = queries.len();
        let queries = queries.into_iter();
        let queries = queries.map(|(log, position)| (log.into(), position));
        let query = ClusterQuery::Find(queries.collect());
        match self.call::<Vec<OffsetResult>>(caller, leader, &query).await {
            Ok(responses) => {
                let responses = responses.into_iter().map(|response| match response {
                    Ok(offset) => Ok(offset.map(Offset)),
                    Err((code, message)) => Err(rejection(code, message)),
                });
                responses.collect()
            }
            Err(rejection) => vec![Err(rejection); count],
        }
    }

    /// Appends a record to a partition through its leader.
    #[boxed]
    pub async fn produce(
        self: &Rc<Self>,
        caller: &Caller<'_>,
        log: LogId,
        record: &NewRecord,
    ) -> Result<Offset, Rejection> {
        match self.leader(log)? {
            None => produce::produce(&self.shard, caller, log, record).await,
            Some(leader) => {
                let query = ClusterQuery::Produce(log.into(), record.clone());
                self.call(caller, leader, &query).await.map(Offset)
            }
        }
    }

    /// Returns each partition's offsets at the given times. Partitions that cannot be read on any
    /// broker are omitted.
    #[boxed]
    pub async fn timeline(
        self: &Rc<Self>,
        caller: &Caller<'_>,
        logs: Vec<LogId>,
        at: &[i64],
    ) -> (Vec<Vec<u64>>, Vec<FailedBroker>) {
        let (mut local, mut remote) = (Vec::new(), HashMap::<_, Vec<Partition>>::default());
        for log in logs {
            match self.remote_broker_for(log) {
                Ok(None) => local.push(log),
                Ok(Some(broker)) => remote.entry(broker).or_default().push(log.into()),
                Err(_) => {}
            }
        }
        let times: Vec<Timestamp> = at.iter().copied().map(Timestamp).collect();
        let mut timelines = timeline::find_offsets(&self.shard, caller, local, times).await;
        let queries = remote.into_iter();
        let queries =
            queries.map(|(broker, logs)| (broker, ClusterQuery::Timeline(logs, at.to_vec())));
        let (responses, failed_brokers) = self.call_each::<Vec<Vec<u64>>>(caller, queries).await;
        timelines.extend(responses.into_iter().flat_map(|(_, response)| response));
        (timelines, failed_brokers)
    }
}
