//! The commands that list and restore the topics in an object store.

use clap::{Args, Subcommand};
use millrace_client::Client;
use millrace_console::restore::{
    ClusterTarget, RestoreReport, RestoreRequest, RestoreState, RestoreTarget, RestoredCluster,
    StoredTopics, TopicTarget,
};
use millrace_wire::{Request, Response};
use serde::de::DeserializeOwned;

use crate::cli::connect::failure;
use crate::cli::exit::{Exit, Failure};
use crate::cli::group::table_with_headings;
use crate::cli::output::{Output, json, note};
use crate::cli::time::utc;

#[derive(Debug, Subcommand)]
pub(in crate::cli) enum RestoreCommand {
    /// List the topics in the object store, including deleted ones.
    Topics {
        /// List this store of remote.storage.sources instead of the cluster's own.
        #[arg(long, value_name = "NAME")]
        source: Option<String>,
    },
    /// Restore a deleted topic, or one that restore-cluster left out.
    RestoreTopic(TopicArgs),
    /// Take over the object store and restore the cluster that wrote it.
    RestoreCluster {
        /// Restore only this topic. Can be repeated.
        #[arg(long = "topic", value_name = "TOPIC")]
        topics: Vec<String>,
        /// Restore instead of showing a preview. The old cluster permanently loses the store.
        #[arg(long)]
        yes: bool,
    },
    /// Create a read-only topic that follows a topic in another cluster's object store.
    Attach {
        #[command(flatten)]
        topic: TopicArgs,
        /// The store's name in remote.storage.sources.
        #[arg(long, value_name = "NAME")]
        source: String,
    },
}

#[derive(Debug, Args)]
pub(in crate::cli) struct TopicArgs {
    /// The topic's name in the store.
    topic: String,
    /// The topic ID, if several topics had this name.
    #[arg(long)]
    id: Option<String>,
    /// Give the topic this name instead.
    #[arg(long = "as", value_name = "NAME")]
    new_name: Option<String>,
}

impl TopicArgs {
    fn target(self, source: Option<String>) -> RestoreTarget {
        let Self {
            topic,
            id,
            new_name,
        } = self;
        RestoreTarget::Topic(TopicTarget {
            topic,
            id,
            new_name,
            source,
        })
    }
}

pub(super) async fn run(
    client: &Client,
    command: RestoreCommand,
    output: &Output,
) -> Result<(), Failure> {
    let (target, preview) = match command {
        RestoreCommand::Topics { source } => return list(client, source, output).await,
        RestoreCommand::RestoreTopic(topic) => (topic.target(None), false),
        RestoreCommand::Attach { topic, source } => (topic.target(Some(source)), false),
        RestoreCommand::RestoreCluster { topics, yes } => {
            (RestoreTarget::Cluster(ClusterTarget { topics }), !yes)
        }
    };
    let mut report: RestoreReport = send(client, RestoreRequest::Start { target, preview }).await?;
    let job = report.job;
    while report.state == RestoreState::Running {
        report = send(client, RestoreRequest::Report { job, from: 0 }).await?;
    }
    while let Some(from) = report.next {
        let page: RestoreReport = send(client, RestoreRequest::Report { job, from }).await?;
        report.partitions.extend(page.partitions);
        report.next = page.next;
    }
    output.result(&report, describe)?;
    for warning in report.warnings.iter().filter(|_| !output.is_json()) {
        note(warning);
    }
    if preview {
        note(
            "nothing was changed; add --yes to take the store from its cluster and restore it here",
        );
    }
    Ok(())
}

async fn list(client: &Client, source: Option<String>, output: &Output) -> Result<(), Failure> {
    let (mut topics, mut after) = (Vec::new(), None);
    loop {
        let page: StoredTopics = send(
            client,
            RestoreRequest::Topics {
                source: source.clone(),
                after,
            },
        )
        .await?;
        for warning in &page.warnings {
            note(warning);
        }
        topics.extend(page.topics);
        after = page.next;
        if after.is_none() {
            break;
        }
    }
    topics.sort_by(|a, b| a.topic.cmp(&b.topic));
    output.result(&topics, |topics| {
        let rows = topics.iter().map(|it| {
            vec![
                it.topic.escape_debug().to_string(),
                it.id.clone(),
                it.partitions.to_string(),
                it.state.clone(),
                time(it.purge_at_ms),
            ]
        });
        table_with_headings(&["TOPIC", "ID", "PARTITIONS", "STATE", "KEPT UNTIL"], rows)
    })
}

fn describe(report: &RestoreReport) -> String {
    let rows = report.partitions.iter().map(|it| {
        vec![
            it.topic.clone(),
            it.partition.to_string(),
            it.start_offset.to_string(),
            it.end_offset.to_string(),
            time(it.last_timestamp),
        ]
    });
    let table = table_with_headings(&["TOPIC", "PARTITION", "START", "END", "LAST RECORD"], rows);
    let Some(RestoredCluster {
        snapshot_ms,
        topics,
        users,
        acls,
        quotas,
        groups,
    }) = report.cluster
    else {
        return table;
    };
    let snapshot = time(snapshot_ms);
    format!(
        "{table}\ntopics: {topics}, groups: {groups}, users: {users}, ACLs: {acls}, quotas: {quotas}\nmetadata snapshot: {snapshot}"
    )
}

fn time(ms: Option<i64>) -> String {
    ms.map_or_else(|| "-".to_owned(), utc)
}

async fn send<T: DeserializeOwned>(client: &Client, request: RestoreRequest) -> Result<T, Failure> {
    let response = client.request(&Request::Restore(json(&request))).await;
    let parsed = match response.map_err(|error| failure(&error))? {
        Response::Text(text) => serde_json::from_str(&text).ok(),
        _ => None,
    };
    parsed.ok_or_else(|| {
        Failure::new(
            Exit::Other,
            "unexpected response; use the broker's version of millctl",
        )
    })
}
