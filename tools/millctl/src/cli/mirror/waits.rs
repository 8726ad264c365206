//! The commands that repeat a request until the mirror has reached a state.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use millrace_console::mirror::{
    Account, GroupCopy, MirrorAction, MirrorStatus, Outcome, Promotion, TopicStatus, Verification,
};
use serde::Serialize;
use tokio::time::sleep;

use super::{Mirror, report};
use crate::cli::exit::{Exit, Failure};
use crate::cli::output::{Output, note};

/// The pause between two requests.
const INTERVAL: Duration = Duration::from_millis(250);

/// The time over which the rate of a copy is measured.
const SAMPLE_TIME: Duration = Duration::from_secs(1);

/// How long sealed topics may take to become writable.
const SEALING_TIMEOUT: Duration = Duration::from_secs(60);

/// The comparison of one topic with its source.
#[derive(Default, Serialize)]
pub(super) struct TopicVerification {
    pub(super) topic: String,
    pub(super) equal: u64,
    pub(super) compacted: u64,
    pub(super) lag: u64,
    pub(super) differences: Vec<String>,
    /// Why the copy lacks records that the source has.
    pub(super) missing: Option<String>,
}

impl Mirror<'_> {
    /// Returns the status, with the time left at the rate at which the lag shrinks.
    pub(super) async fn progress(&self) -> Result<MirrorStatus, Failure> {
        let (first, started_at) = (self.status().await?, Instant::now());
        let Some(before @ 1..) = report::lag(&first) else {
            return Ok(first);
        };
        sleep(SAMPLE_TIME).await;
        let mut status = self.status().await?;
        status.time_left_ms = report::lag(&status).filter(|lag| *lag < before).map(|lag| {
            let rate = (before - lag) as f64 / started_at.elapsed().as_secs_f64();
            (lag as f64 / rate * 1e3) as u64
        });
        Ok(status)
    }

    pub(super) async fn promote(
        &self,
        quiet_period: Duration,
        wait: Duration,
        output: &Output,
    ) -> Result<(), Failure> {
        let (started_at, mut noted_at) = (Instant::now(), Instant::now());
        // A promotion cannot be undone, so the warnings come while it can still be interrupted.
        let account: Account = match self.send(MirrorAction::Account).await {
            Ok(account) => account,
            // The source may be retired, or the broker may run an earlier release.
            Err(_) => self.status().await?.account.unwrap_or_default(),
        };
        let findings = account.findings.iter();
        findings
            .filter(|it| it.outcome != Outcome::Skipped)
            .for_each(|it| note(&it.message));
        let mut unchanged: Option<(u64, Instant)> = None;
        // Only an attempt to seal finds the problems of groups.
        let mut sealing_blocker: Option<String> = None;
        loop {
            let seal_at = unchanged
                .filter(|(_, since)| since.elapsed() >= quiet_period)
                .map(|(ends, _)| ends);
            let promotion: Promotion = self.send(MirrorAction::Promote { seal_at }).await?;
            if promotion.is_sealed {
                for group in &promotion.active_groups {
                    note(&format!(
                        "group {group:?} still has members at the source; its later commits are not copied"
                    ));
                }
                for group in &promotion.outdated_groups {
                    note(&format!(
                        "group {group:?} is in use in this cluster, and keeps offsets that are behind the source's; its other consumers may repeat or skip records"
                    ));
                }
                return self.wait_until_promoted(output).await;
            }
            let ends = promotion.source_ends;
            unchanged = match unchanged {
                _ if promotion.waiting.is_some() => None,
                Some((before, _)) if before == ends => unchanged,
                _ => Some((ends, Instant::now())),
            };
            if seal_at.is_some() {
                sealing_blocker.clone_from(&promotion.waiting);
            }
            let reason = promotion
                .waiting
                .or_else(|| sealing_blocker.clone())
                .unwrap_or_else(|| writers(&promotion.written, quiet_period));
            if started_at.elapsed() > wait {
                let name = &self.target.name;
                let message = format!(
                    "the topics are not promoted: {reason}; they keep draining until you repeat the command or run `millctl mirror resume {name}`"
                );
                return Err(Failure::new(Exit::Other, message));
            }
            if noted_at.elapsed() > Duration::from_secs(5) {
                note(&format!("waiting: {reason}"));
                noted_at = Instant::now();
            }
            sleep(INTERVAL).await;
        }
    }

    pub(super) async fn fail_over(&self, output: &Output) -> Result<(), Failure> {
        let before = self.status().await?;
        self.send::<()>(MirrorAction::Failover).await?;
        for topic in &before.topics {
            let (name, age) = (&topic.topic, report::format_duration(topic.lag_ms));
            if topic.is_first_copy {
                note(&format!(
                    "topic {name} may lack records of any age, because its first copy may not have finished"
                ));
            } else if topic.lag_ms > 0 {
                note(&format!(
                    "topic {name} may lack the records of the last {age}"
                ));
            }
        }
        self.wait_until_promoted(output).await
    }

    async fn wait_until_promoted(&self, output: &Output) -> Result<(), Failure> {
        let started_at = Instant::now();
        loop {
            let status = self.status().await?;
            let is_done = !status.topics.iter().any(|it| it.state == "sealing");
            if is_done || started_at.elapsed() > SEALING_TIMEOUT {
                output.result(&status, report::status)?;
                let message = "some topics are still sealing; they become writable once all their partitions have a leader and enough replicas";
                return is_done
                    .then_some(())
                    .ok_or(Failure::new(Exit::Other, message));
            }
            sleep(INTERVAL).await;
        }
    }

    pub(super) async fn sync_groups(
        &self,
        groups: Vec<String>,
        wait: Duration,
        output: &Output,
    ) -> Result<(), Failure> {
        let started_at = Instant::now();
        loop {
            let copies: Vec<GroupCopy> =
                self.send(MirrorAction::SyncGroups(groups.clone())).await?;
            let blocker = copies.iter().find_map(|it| {
                let reason = match &it.failure {
                    Some(failure) => failure.clone(),
                    None if it.is_active_at_source => "it has members at the source".to_owned(),
                    None if it.behind > 0 => format!(
                        "{} of its offsets are beyond the copied records or the source's end, or in a topic whose copy has stopped",
                        it.behind
                    ),
                    None if it.pending > 0 => "some of its offsets are not final".to_owned(),
                    None => return None,
                };
                Some(format!(
                    "the offsets of group {:?} are not exact: {reason}",
                    it.group
                ))
            });
            match blocker {
                None => {
                    output.result(&copies, |it| report::groups(it))?;
                    let findings = Vec::from_iter(copies.iter().flat_map(|it| &it.findings));
                    findings.iter().for_each(|it| note(&it.message));
                    let is_gap = |outcome| matches!(outcome, Outcome::Missing | Outcome::Invisible);
                    if findings.iter().any(|it| is_gap(it.outcome)) {
                        let message = "some group settings are not copied";
                        return Err(Failure::new(Exit::Other, message));
                    }
                    let message = "some offsets differ from the source's; if the group has not moved yet, delete it in this cluster and repeat the command";
                    return match copies.iter().all(|it| it.kept == 0) {
                        true => Ok(()),
                        false => Err(Failure::new(Exit::Other, message)),
                    };
                }
                Some(reason) if started_at.elapsed() > wait => {
                    return Err(Failure::new(Exit::Other, reason));
                }
                Some(_) => sleep(INTERVAL).await,
            }
        }
    }

    pub(super) async fn verify(&self, output: &Output) -> Result<(), Failure> {
        let (mut results, mut noted_at) = (Vec::new(), Instant::now());
        let MirrorStatus {
            topics, account, ..
        } = self.status().await?;
        let has_source = topics.iter().any(|it| it.lag.is_some());
        let mut last_failure = None;
        for status in topics {
            match self.verify_topic(&status, &mut noted_at).await {
                Ok(result) => results.push(result),
                Err(mut failure) => {
                    failure.message = format!("topic {}: {}", status.topic, failure.message);
                    if !has_source {
                        return Err(failure);
                    }
                    if let Some(earlier) = last_failure.replace(failure) {
                        note(&earlier.message);
                    }
                }
            }
        }
        // The copies have continued during the comparison.
        let statuses = self.status().await?.topics;
        let statuses = BTreeMap::from_iter(statuses.iter().map(|it| (&it.topic, it)));
        for result in results.iter_mut().filter(|it| it.missing.is_none()) {
            result.missing = statuses.get(&result.topic).and_then(|it| it.shortfall());
        }
        output.result(&results, |it| report::verification(it))?;
        for it in &results {
            let describe = |reason: &String| note(&format!("topic `{}`: {reason}", it.topic));
            it.missing.iter().for_each(describe);
        }
        let account: Account = match account {
            // An error must not hide the differences.
            Some(_) => self
                .send(MirrorAction::Account)
                .await
                .unwrap_or_else(|failure| {
                    last_failure
                        .replace(failure)
                        .inspect(|it| note(&it.message));
                    Account::default()
                }),
            None => {
                note("only records were compared, because the broker runs an earlier release");
                Account::default()
            }
        };
        report::tallies(&account).iter().for_each(|it| note(it));
        account.findings.iter().for_each(|it| note(&it.message));
        let message = if results.iter().any(|it| !it.differences.is_empty()) {
            "the copy differs from its source"
        } else if !account.is_complete() || results.iter().any(|it| it.missing.is_some()) {
            "not everything that is selected is copied"
        } else {
            return last_failure.map_or(Ok(()), Err);
        };
        last_failure.inspect(|it| note(&it.message));
        Err(Failure::new(Exit::Damage, message))
    }

    async fn verify_topic(
        &self,
        status: &TopicStatus,
        noted_at: &mut Instant,
    ) -> Result<TopicVerification, Failure> {
        let mut result = TopicVerification {
            topic: status.topic.clone(),
            ..TopicVerification::default()
        };
        for partition in 0..status.partitions {
            let mut next = Some(0);
            while let Some(from) = next {
                let topic = result.topic.clone();
                if noted_at.elapsed() > Duration::from_secs(5) {
                    note(&format!("comparing {topic}-{partition} from offset {from}"));
                    *noted_at = Instant::now();
                }
                let part: Verification = self
                    .send(MirrorAction::Verify {
                        topic,
                        partition,
                        from,
                    })
                    .await?;
                result.equal += part.equal;
                result.compacted += part.compacted;
                result.lag += part.next.map_or(part.lag, |_| 0);
                let difference = part
                    .difference
                    .map(|it| format!("partition {partition} at offset {it}"));
                result.differences.extend(difference);
                if part.missing_before > 0 {
                    result.missing = Some(format!(
                        "the source still has {} offsets before the start of partition {partition} here; `millctl mirror resync` copies them",
                        part.missing_before
                    ));
                }
                next = part.next;
            }
        }
        // A copy that catches up before the command ends has still not been compared.
        if result.lag > 0 && result.missing.is_none() {
            let is_untested = result.equal + result.compacted == 0;
            let untested = || "none of its records had been copied yet".to_owned();
            result.missing = status.shortfall().or_else(|| is_untested.then(untested));
        }
        if status.missing_partitions > 0 && ["mirroring", "draining"].contains(&&*status.state) {
            // The mirror is about to add them.
            result.lag = result.lag.max(status.lag.unwrap_or(0));
        } else if status.missing_partitions > 0 {
            let first = status.partitions;
            result
                .differences
                .push(format!("partition {first}, which only the source has"));
        }
        Ok(result)
    }
}

/// Names the topics that have taken records within `quiet_period`.
fn writers(written: &[(String, u64)], quiet_period: Duration) -> String {
    let recent = written.iter();
    let recent = recent.filter(|(_, ms)| Duration::from_millis(*ms) < quiet_period);
    let recent =
        recent.map(|(topic, ms)| format!("`{topic}` ({} ago)", report::format_duration(*ms)));
    match Vec::from_iter(recent).join(", ") {
        topics if topics.is_empty() => "the source must stay still".to_owned(),
        topics => format!("the source must stay still, but took records in {topics}"),
    }
}
