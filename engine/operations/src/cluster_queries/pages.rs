//! The diagnostic pages that can cover several brokers: `/hist`, `/slow` and `/history`.
//!
//! The `brokers` parameter is `local` (the default), `all` or a broker ID.
//!
//! **Invariant:** a requested broker is either covered or listed as missing. If none is covered,
//! the request fails.

use std::rc::Rc;

use futures_lite::future::zip;
use millrace_latency::{Document, MissingBroker};
use millrace_macros::boxed;
use millrace_model::{BrokerId, ErrorCode};
use millrace_replication::Rejection;
use millrace_shard::join;
use millrace_shard::shard::pace::offload;

use super::{ClusterQueries, MAX_CONCURRENCY};
use crate::inter_broker::parse;
use crate::observe::{
    self, HistReport, HistoryReport, Page, PageError, Query, Report, SlowReport, TopicFilter,
};

impl ClusterQueries {
    /// Renders any diagnostic page. `target` is a path with an optional query. The caller must be
    /// allowed to describe the cluster.
    #[boxed]
    pub async fn page(
        self: &Rc<Self>,
        target: &str,
        may_describe: TopicFilter<'_>,
    ) -> Result<Page, PageError> {
        // Boxing keeps the futures of all other requests small.
        match target.split_once('?').unwrap_or((target, "")) {
            ("/hist", query) => Box::pin(self.report::<HistReport>(query, may_describe)).await,
            ("/slow", query) => Box::pin(self.report::<SlowReport>(query, may_describe)).await,
            ("/history", query) => {
                Box::pin(self.report::<HistoryReport>(query, may_describe)).await
            }
            _ => observe::render_local_page(&self.shard, target, may_describe).await,
        }
    }

    /// Returns the document that `/hist` renders for a query.
    #[boxed]
    pub async fn latencies(self: &Rc<Self>, query: &str) -> Result<Document, PageError> {
        let query = Query::parse(query, HistReport::KEYS)?;
        let sections = HistReport::parse(&self.shard, &query)?;
        Box::pin(self.merged_report(&sections[0], &query)).await
    }

    async fn report<R: Report>(
        self: &Rc<Self>,
        query: &str,
        may_describe: TopicFilter<'_>,
    ) -> Result<Page, PageError> {
        let query = Query::parse(query, R::KEYS)?;
        // This precedes the lookup, so that the error does not reveal whether the topic exists.
        if let Some(name) = query.value("topic").filter(|name| !may_describe(name)) {
            let message = format!("topic `{name}` does not exist, or you may not describe it");
            return Err(PageError::Missing(message));
        }
        let mut sections = R::parse(&self.shard, &query)?;
        let merged = sections
            .iter()
            .map(|section| self.merged_report(section, &query));
        let documents = join::all(merged, MAX_CONCURRENCY).await.into_iter();
        let mut documents = documents.collect::<Result<Vec<_>, _>>()?;
        for document in &mut documents {
            R::redact(&self.shard, document, may_describe).await;
        }
        let (first, items) = (
            sections.swap_remove(0),
            documents.iter().map(R::items).sum(),
        );
        Ok(offload(items, move || first.render(&documents)).await)
    }

    /// Returns the brokers that the query selects, and all others.
    fn select_brokers(
        &self,
        query: &Query<'_>,
    ) -> Result<(Vec<BrokerId>, Vec<BrokerId>), PageError> {
        let local_id = self.shard.broker();
        let mut brokers = self.other_brokers();
        brokers.push(local_id);
        let selected = match query.value("brokers") {
            Some("all") => return Ok((brokers, Vec::new())),
            None | Some("local") => local_id,
            Some(id) => id.parse().map(BrokerId).map_err(|_| {
                PageError::Query(format!(
                    "brokers must be all, local or a broker ID, not `{id}`"
                ))
            })?,
        };
        match brokers.contains(&selected) {
            true => Ok(brokers.into_iter().partition(|id| *id == selected)),
            false => Err(PageError::Missing(format!("there is no broker {selected}"))),
        }
    }

    async fn merged_report<R: Report>(
        self: &Rc<Self>,
        report: &R,
        query: &Query<'_>,
    ) -> Result<R::Document, PageError> {
        let (local_id, path) = (self.shard.broker(), &report.path(query));
        let (selected, others) = self.select_brokers(query)?;
        let peers = selected.iter().copied().filter(|id| *id != local_id);
        let peers = peers.map(|id| async move { (id, self.peer_report::<R>(id, path).await) });
        let local = async {
            match selected.contains(&local_id) {
                true => report
                    .collect(&self.shard)
                    .await
                    .map(|it| vec![(local_id, it)]),
                false => Ok(Vec::new()),
            }
        };
        let (responses, local) = zip(join::all(peers, MAX_CONCURRENCY), local).await;
        let (mut parts, mut missing) = (local?, Vec::new());
        for (broker, response) in responses {
            match response {
                Ok(document) => parts.push((broker, document)),
                // Not the peer's code, which a client would take for a fault of this broker.
                Err(rejection) if selected.len() == 1 => {
                    return Err(PageError::Peer(rejection.message));
                }
                Err(rejection) => missing.push(MissingBroker {
                    broker: broker.0,
                    why: rejection.message,
                }),
            }
        }
        let (report, items) = (report.clone(), parts.iter().map(|it| R::items(&it.1)).sum());
        let merge = move || {
            let mut parts = parts.into_iter().map(|(broker, mut document)| {
                report.label(&mut document, broker.0);
                document
            });
            let mut merged = parts.next().expect("one selected broker has responded");
            parts.for_each(|other| report.merge(&mut merged, other));
            let coverage = R::coverage(&mut merged);
            coverage.missing = missing;
            coverage.others = others.iter().map(|id| id.0).collect();
            merged
        };
        Ok(offload(items, merge).await)
    }

    async fn peer_report<R: Report>(
        self: &Rc<Self>,
        broker: BrokerId,
        path: &str,
    ) -> Result<R::Document, Rejection> {
        let is_unknown = |rejection: &Rejection| rejection.code == ErrorCode::InvalidRequest;
        let mut response = self
            .read_status(broker, &format!("{path}&brokers=local"))
            .await;
        // Earlier releases reject the parameter.
        if response.as_ref().is_err_and(is_unknown) {
            response = self.read_status(broker, path).await;
        }
        if response.as_ref().is_err_and(is_unknown) {
            return Err(self.version_mismatch_error(broker));
        }
        parse(response?)
            .await
            .map_err(|_| self.version_mismatch_error(broker))
    }
}
