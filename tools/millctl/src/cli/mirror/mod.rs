//! `millctl mirror`: copies another cluster's topics at the same offsets, and promotes the copies.

mod report;
mod waits;

use std::time::Duration;

use clap::{Args, Subcommand};
use millrace_client::Client;
use millrace_console::mirror::{
    AccessChanges, MirrorAction, MirrorPlan, MirrorRequest, MirrorStatus, Selection,
};
use millrace_wire::{Request, Response};
use serde::de::DeserializeOwned;

use super::connect::failure;
use super::exit::{Exit, Failure};
use super::output::{Output, json, note};
use super::time::parse_seconds;

#[derive(Debug, Subcommand)]
pub(super) enum MirrorCommand {
    /// Start copying topics and group offsets from a source in the brokers' mirror.sources.
    Create(DefineArguments),
    /// Add topics, groups or exclusions to a mirror.
    Add(DefineArguments),
    /// Show the progress and the problems of a mirror, or of all.
    Status {
        /// The mirror.
        name: Option<String>,
        /// Show only the topics that match this regular expression.
        #[arg(long, value_name = "REGEX", requires = "name")]
        topics: Option<String>,
    },
    /// Compare every copied batch with the source, and check that nothing selected is missing.
    Verify(Target),
    /// Stop copying.
    Pause(Target),
    /// Continue copying, and end draining.
    Resume(Target),
    /// Keep copying, and make producers retry until the promotion.
    Drain(Target),
    /// Wait until groups have their exact offsets, or copy ACLs and quotas.
    Sync {
        #[command(flatten)]
        target: Target,
        /// A group that has been stopped at the source.
        #[arg(
            long = "group",
            value_name = "GROUP",
            required_unless_present = "access"
        )]
        groups: Vec<String>,
        /// List the differences in ACLs and quotas. With --yes, add and remove them here.
        #[arg(long, conflicts_with_all = ["groups", "topics"])]
        access: bool,
        /// Apply the differences.
        #[arg(long, requires = "access")]
        yes: bool,
        /// How long to wait for the groups.
        #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = parse_seconds)]
        wait: Duration,
    },
    /// Wait until the copy is complete and the source is still, then make the topics writable.
    Promote {
        #[command(flatten)]
        change: Change,
        /// How long the source must take no records.
        #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = parse_seconds)]
        still: Duration,
        /// How long to wait for that.
        #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = parse_seconds)]
        wait: Duration,
    },
    /// Make the topics writable without the source. Records that were not copied are missing.
    Failover(Change),
    /// Delete local topics and copy them again.
    #[command(mut_arg("topics", |it| it.required(true)))]
    Resync(Change),
    /// Remove a mirror whose topics are all promoted. The topics stay.
    Delete {
        /// The mirror.
        name: String,
    },
}

#[derive(Debug, Args)]
pub(super) struct DefineArguments {
    /// The source's name in mirror.sources, which also names the mirror.
    name: String,
    /// A regular expression for the whole names of topics, including future ones.
    #[arg(long, value_name = "REGEX")]
    topics: Vec<String>,
    /// A regular expression for topics that are not added.
    #[arg(long, value_name = "REGEX")]
    exclude: Vec<String>,
    /// A regular expression for the groups whose offsets are copied.
    #[arg(long, value_name = "REGEX")]
    groups: Vec<String>,
    /// Keep ACLs and quotas equal to the source's, which also removes this cluster's own.
    #[arg(long)]
    access: bool,
    /// The replication factor of new topics.
    #[arg(long, value_name = "COUNT")]
    replication_factor: Option<u16>,
    /// A local setting of new topics, such as remote.storage.enable=true.
    #[arg(long = "config", value_name = "NAME=VALUE", value_parser = parse_setting)]
    settings: Vec<(String, String)>,
    /// Continue the local topics from which the source's topics were mirrored and promoted.
    #[arg(long)]
    existing: bool,
    /// Report what would be copied and what is not supported, and change nothing.
    #[arg(long)]
    dry_run: bool,
}

#[derive(Debug, Args)]
pub(super) struct Target {
    /// The mirror.
    name: String,
    /// Only the mirror's topics that match this regular expression.
    #[arg(long, value_name = "REGEX")]
    topics: Option<String>,
}

#[derive(Debug, Args)]
pub(super) struct Change {
    #[command(flatten)]
    target: Target,
    /// Make the change, which cannot be undone. Otherwise only list the topics.
    #[arg(long)]
    yes: bool,
}

/// Sends the requests about one mirror.
struct Mirror<'a> {
    client: &'a Client,
    target: Target,
}

pub(super) async fn run(
    client: &Client,
    command: MirrorCommand,
    output: &Output,
) -> Result<(), Failure> {
    let mirror = |target| Mirror { client, target };
    let by_name = |name| mirror(Target { name, topics: None });
    match command {
        MirrorCommand::Create(arguments) if arguments.topics.is_empty() => Err(Failure::new(
            Exit::Usage,
            "--topics is required; `--topics '.*'` selects all topics",
        )),
        MirrorCommand::Create(arguments) => {
            by_name(arguments.name.clone())
                .define(arguments, false, output)
                .await
        }
        MirrorCommand::Add(arguments) => {
            by_name(arguments.name.clone())
                .define(arguments, true, output)
                .await
        }
        MirrorCommand::Status {
            name: Some(name),
            topics,
        } => {
            let status = mirror(Target { name, topics }).progress().await?;
            output.result(&status, report::status)
        }
        MirrorCommand::Status { name: None, .. } => {
            let mut statuses = Vec::new();
            for name in by_name(String::new())
                .send::<Vec<String>>(MirrorAction::List)
                .await?
            {
                statuses.push(by_name(name).progress().await?);
            }
            output.result(&statuses, |statuses| match statuses.is_empty() {
                true => "no mirrors\n".to_owned(),
                false => Vec::from_iter(statuses.iter().map(report::status)).join("\n"),
            })
        }
        MirrorCommand::Verify(target) => mirror(target).verify(output).await,
        MirrorCommand::Pause(target) => mirror(target).change(MirrorAction::Pause, output).await,
        MirrorCommand::Resume(target) => mirror(target).change(MirrorAction::Resume, output).await,
        MirrorCommand::Drain(target) => mirror(target).change(MirrorAction::Drain, output).await,
        MirrorCommand::Sync {
            target,
            access: true,
            yes,
            ..
        } => mirror(target).sync_access(yes, output).await,
        MirrorCommand::Sync {
            target,
            groups,
            wait,
            ..
        } => mirror(target).sync_groups(groups, wait, output).await,
        MirrorCommand::Promote {
            change,
            still: quiet_period,
            wait,
        } if change.yes => {
            mirror(change.target)
                .promote(quiet_period, wait, output)
                .await
        }
        MirrorCommand::Failover(change) if change.yes => {
            mirror(change.target).fail_over(output).await
        }
        MirrorCommand::Resync(change) if change.yes => {
            mirror(change.target)
                .change(MirrorAction::Resync, output)
                .await
        }
        MirrorCommand::Promote { change, .. } => {
            mirror(change.target)
                .preview("make these topics writable", output)
                .await
        }
        MirrorCommand::Failover(change) => {
            let effect = "make these topics writable without the records that they lack";
            mirror(change.target).preview(effect, output).await
        }
        MirrorCommand::Resync(change) => {
            let effect = "delete these topics, with their group offsets, and copy them again";
            mirror(change.target).preview(effect, output).await
        }
        MirrorCommand::Delete { name } => {
            by_name(name.clone())
                .send::<()>(MirrorAction::Delete)
                .await?;
            output.result(&serde_json::json!({ "mirror": name }), |_| {
                format!("deleted mirror {name}\n")
            })
        }
    }
}

impl Mirror<'_> {
    async fn define(
        &self,
        arguments: DefineArguments,
        is_adding: bool,
        output: &Output,
    ) -> Result<(), Failure> {
        let selection = Selection {
            topics: arguments.topics.join(","),
            exclude: arguments.exclude.join(","),
            groups: arguments.groups.join(","),
            access: arguments.access,
            replication: arguments.replication_factor,
            settings: arguments.settings,
        };
        let (adopts, dry_run) = (arguments.existing, arguments.dry_run);
        let plan: MirrorPlan = self
            .send(MirrorAction::Define {
                selection,
                adds: is_adding,
                adopts,
                dry_run,
            })
            .await?;
        output.result(&plan, report::plan)?;
        if !output.is_json() {
            plan.warnings.iter().for_each(|it| note(it));
            note(&match dry_run {
                true => "nothing was changed".to_owned(),
                false => format!(
                    "`millctl mirror status {}` shows the progress",
                    self.target.name
                ),
            });
        }
        match plan.problems {
            0 => Ok(()),
            _ => Err(Failure::new(
                Exit::Other,
                "not everything that is selected can be copied",
            )),
        }
    }

    async fn change(&self, action: MirrorAction, output: &Output) -> Result<(), Failure> {
        self.send::<()>(action).await?;
        output.result(&self.status().await?, report::status)
    }

    async fn preview(&self, effect: &str, output: &Output) -> Result<(), Failure> {
        output.result(&self.status().await?, report::status)?;
        note(&format!("nothing was changed; add --yes to {effect}"));
        Ok(())
    }

    async fn sync_access(&self, applies: bool, output: &Output) -> Result<(), Failure> {
        let changes: AccessChanges = self.send(MirrorAction::SyncAccess { applies }).await?;
        output.result(&changes, report::access)?;
        changes
            .warnings
            .iter()
            .filter(|_| !output.is_json())
            .for_each(|it| note(it));
        if changes.count > 0 && !applies {
            note("nothing was changed; add --yes to apply these changes");
        }
        Ok(())
    }

    async fn status(&self) -> Result<MirrorStatus, Failure> {
        let mut status: MirrorStatus = self.send(MirrorAction::Status { after: None }).await?;
        while status.has_more {
            let after = status.topics.last().map(|it| it.topic.clone());
            let page: MirrorStatus = self.send(MirrorAction::Status { after }).await?;
            status.topics.extend(page.topics);
            status.has_more = page.has_more;
        }
        Ok(status)
    }

    async fn send<T: DeserializeOwned>(&self, action: MirrorAction) -> Result<T, Failure> {
        let request = MirrorRequest {
            mirror: self.target.name.clone(),
            topics: self.target.topics.clone(),
            action,
        };
        let response = self.client.request(&Request::Mirror(json(&request))).await;
        let parsed = match response.map_err(|error| failure(&error))? {
            Response::Text(text) => serde_json::from_str(&text).ok(),
            _ => None,
        };
        let message = "unexpected response; use the broker's version of millctl";
        parsed.ok_or_else(|| Failure::new(Exit::Other, message))
    }
}

fn parse_setting(text: &str) -> Result<(String, String), String> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE")?;
    Ok((name.trim().to_owned(), value.trim().to_owned()))
}
