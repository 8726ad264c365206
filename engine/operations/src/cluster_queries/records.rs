//! Partition operations across the cluster. A partition is read locally if this broker has an
//! in-sync replica, and otherwise from its leader.

use std::rc::Rc;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use millrace_macros::boxed;
use millrace_model::{ErrorCode, LogId, Offset, Timestamp};
use millrace_replication::Refusal;
use millrace_runtime::collections::HashMap;

use super::question::{OffsetResult, Part, refusal};
use super::{ClusterQueries, ClusterQuery, FailedBroker, Partition};
use crate::operations::browse::{self, Ends, RecordPage, RecordRange};
use crate::operations::figures::{self, Figures};
use crate::operations::produce::{self, NewRecord};
use crate::operations::readers::Isolation;
use crate::operations::records::{self, Position};
use crate::operations::{Caller, timeline};

/// The queries for one leader, with their indexes in the full list.
type Questions = (Vec<usize>, Vec<(LogId, Position)>);

impl ClusterQueries {
    /// Like [`browse::read`], for a partition on any broker.
    #[boxed]
    pub async fn read(
        self: &Rc<Self>,
        caller: &Caller<'_>,
        log: LogId,
        wanted: RecordRange,
    ) -> Result<RecordPage, Refusal> {
        match self.holder(log)? {
            None => browse::read(&self.shard, caller, log, wanted).await,
            Some(broker) => {
                let question = ClusterQuery::Read(log.into(), wanted);
                self.call(caller, broker, &question).await
            }
        }
    }

    /// Like [`browse::ends`], for a partition on any broker.
    #[boxed]
    pub async fn ends(self: &Rc<Self>, caller: &Caller<'_>, log: LogId) -> Result<Ends, Refusal> {
        match self.holder(log)? {
            None => browse::ends(&self.shard, caller, log).await,
            Some(broker) => {
                let question = ClusterQuery::PartitionEnds(log.into());
                self.call(caller, broker, &question).await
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
    ) -> Result<Option<(Bytes, usize)>, Refusal> {
        let Some(broker) = self.holder(log)? else {
            let value = browse::value(&self.shard, caller, log, offset).await?;
            return Ok(value.map(|value| (value.slice(from.min(value.len())..), value.len())));
        };
        let question = ClusterQuery::Value {
            partition: log.into(),
            offset,
            from,
        };
        let part: Part = self.call(caller, broker, &question).await?;
        let bytes = BASE64_STANDARD.decode(part.bytes);
        let bytes = bytes.map_err(|_| self.older(broker))?;
        Ok(part.whole.map(|whole| (Bytes::from(bytes), whole)))
    }

    /// Returns the figures of the partitions that are open on a broker with an in-sync replica.
    #[boxed]
    pub async fn figures(
        self: &Rc<Self>,
        caller: &Caller<'_>,
        logs: Vec<LogId>,
    ) -> Result<(HashMap<LogId, Figures>, Vec<FailedBroker>), Refusal> {
        let (mut here, mut elsewhere) = (Vec::new(), HashMap::<_, Vec<Partition>>::default());
        for log in logs {
            match self.holder(log) {
                Ok(None) => here.push(log),
                Ok(Some(broker)) => elsewhere.entry(broker).or_default().push(log.into()),
                Err(_) => {}
            }
        }
        let mut found = figures::of_open(&self.shard, here).await?;
        let questions = elsewhere.into_iter();
        let questions = questions.map(|(broker, logs)| (broker, ClusterQuery::Partitions(logs)));
        let (responses, failed_brokers) = self
            .call_each::<Vec<(Partition, Figures)>>(caller, questions)
            .await;
        for (_, response) in responses {
            found.extend(
                response
                    .into_iter()
                    .map(|(log, figures)| (log.into(), figures)),
            );
        }
        Ok((found, failed_brokers))
    }

    /// Looks up offsets on the partitions' leaders. A result is `None` if no record matches.
    #[boxed]
    pub async fn find(
        self: &Rc<Self>,
        caller: &Caller<'_>,
        questions: Vec<(LogId, Position)>,
    ) -> Vec<Result<Option<Offset>, Refusal>> {
        let mut found: Vec<Option<Result<Option<Offset>, Refusal>>> = Vec::new();
        found.resize_with(questions.len(), || None);
        let mut of_leader: HashMap<_, Questions> = HashMap::default();
        for (at, (log, position)) in questions.into_iter().enumerate() {
            match self.leader(log) {
                Ok(leader) => {
                    let (places, questions) = of_leader.entry(leader).or_default();
                    places.push(at);
                    questions.push((log, position));
                }
                Err(refusal) => found[at] = Some(Err(refusal)),
            }
        }
        for (leader, (places, questions)) in of_leader {
            let answers = match leader {
                None => {
                    let questions = questions.into_iter();
                    let questions = questions.map(|(log, position)| Ok((log, (position, None))));
                    let questions = questions.collect();
                    let isolation = Isolation::Committed;
                    records::find_offsets(&self.shard, caller, isolation, questions)
                        .await
                        .into_iter()
                        .map(|found| Ok(found?.map(|found| found.offset)))
                        .collect()
                }
                Some(leader) => self.find_there(caller, leader, questions).await,
            };
            for (at, answer) in places.into_iter().zip(answers) {
                found[at] = Some(answer);
            }
        }
        let unanswered = || {
            Refusal::new(
                ErrorCode::UnknownServerError,
                "the leader returned no result",
            )
        };
        let found = found.into_iter();
        found
            .map(|answer| answer.unwrap_or_else(|| Err(unanswered())))
            .collect()
    }

    async fn find_there(
        self: &Rc<Self>,
        caller: &Caller<'_>,
        leader: millrace_model::BrokerId,
        questions: Vec<(LogId, Position)>,
    ) -> Vec<Result<Option<Offset>, Refusal>> {
        let count = questions.len();
        let questions = questions.into_iter();
        let questions = questions.map(|(log, position)| (log.into(), position));
        let question = ClusterQuery::Find(questions.collect());
        match self
            .call::<Vec<OffsetResult>>(caller, leader, &question)
            .await
        {
            Ok(answers) => {
                let answers = answers.into_iter().map(|answer| match answer {
                    Ok(offset) => Ok(offset.map(Offset)),
                    Err((code, message)) => Err(refusal(code, message)),
                });
                answers.collect()
            }
            Err(refusal) => vec![Err(refusal); count],
        }
    }

    /// Appends a record to a partition through its leader.
    #[boxed]
    pub async fn produce(
        self: &Rc<Self>,
        caller: &Caller<'_>,
        log: LogId,
        record: &NewRecord,
    ) -> Result<Offset, Refusal> {
        match self.leader(log)? {
            None => produce::produce(&self.shard, caller, log, record).await,
            Some(leader) => {
                let question = ClusterQuery::Produce(log.into(), record.clone());
                self.call(caller, leader, &question).await.map(Offset)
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
        let (mut here, mut elsewhere) = (Vec::new(), HashMap::<_, Vec<Partition>>::default());
        for log in logs {
            match self.holder(log) {
                Ok(None) => here.push(log),
                Ok(Some(broker)) => elsewhere.entry(broker).or_default().push(log.into()),
                Err(_) => {}
            }
        }
        let times: Vec<Timestamp> = at.iter().copied().map(Timestamp).collect();
        let mut all = timeline::of(&self.shard, caller, here, times).await;
        let questions = elsewhere.into_iter();
        let questions =
            questions.map(|(broker, logs)| (broker, ClusterQuery::Timeline(logs, at.to_vec())));
        let (responses, failed_brokers) = self.call_each::<Vec<Vec<u64>>>(caller, questions).await;
        all.extend(responses.into_iter().flat_map(|(_, response)| response));
        (all, failed_brokers)
    }
}
