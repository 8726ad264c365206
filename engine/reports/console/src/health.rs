//! The health rules of `millctl cluster health` and the console.
//!
//! Both collect [`ClusterSnapshot`] and present the [`Finding`]s. Partitions that lack a leader or replicas
//! are classified by the broker, and only listed by each.

use std::collections::BTreeMap;

use millrace_latency::display::visible;
use millrace_latency::{HeldBackEntry, ProblemsDocument, SingleReplicas};
use millrace_model::{BrokerId, sort};
use millrace_wire::BrokerMode;

use crate::summaries::{format_duration, pluralize};

/// A transaction is reported when it has blocked a partition for this long. It is half of the
/// clients' default timeout.
const LONG_TRANSACTION_MS: i64 = 30_000;

/// Maximum characters shown of a transactional ID.
const MAX_ID_LEN: usize = 100;

/// The state of a cluster, as one broker sees it.
#[derive(Clone, Debug)]
pub struct ClusterSnapshot {
    /// The broker whose metadata this is.
    pub responder: BrokerId,
    /// The leader of the metadata quorum.
    pub controller: Option<BrokerId>,
    /// The voters of the metadata quorum.
    pub voters: Vec<BrokerId>,
    /// The registered brokers.
    pub members: Vec<Member>,
    /// The report of each running broker, or why it did not respond.
    pub reports: BTreeMap<BrokerId, Result<ProblemsDocument, String>>,
    /// The partitions with one replica.
    pub single_replicas: Option<SingleReplicas>,
}

/// A registered broker.
#[derive(Clone, Copy, Debug)]
pub struct Member {
    /// The broker ID.
    pub id: BrokerId,
    /// Its state in the metadata.
    pub mode: BrokerMode,
    /// The number of its replicas.
    pub replicas: u32,
}

/// The result of a rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The effect on the cluster's health.
    pub level: Level,
    /// What it is about.
    pub subject: Subject,
    /// The cause and the remedy, without a final period.
    pub text: String,
}

/// The effect of a finding, most severe first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// Clients are affected. The cluster is unhealthy.
    Failure,
    /// Clients are served, but a part of the cluster does not work. The cluster is unhealthy.
    Degraded,
    /// A risk in a healthy cluster.
    Warning,
    /// Information that needs no action.
    Note,
}

/// The subject of a finding. Causes come before their effects.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    /// A broker's disks and object stores.
    Storage(BrokerId),
    /// The cluster as a whole.
    Cluster,
    /// A broker that is fenced or does not respond.
    Unavailable(BrokerId),
    /// A running broker.
    Broker(BrokerId),
    /// A broker's replica in a topic.
    Replica(BrokerId, String),
    /// A broker's replicas that are not listed.
    OtherReplicas(BrokerId),
    /// The records that a broker keeps without serving them.
    SetAside(BrokerId),
    /// Open transactions.
    Transactions,
    /// Partitions with one replica, and the command that adds replicas.
    SingleReplicas(String),
}

impl ClusterSnapshot {
    /// Applies the rules. The findings are ordered by subject.
    #[must_use]
    pub fn findings(&self) -> Vec<Finding> {
        let mut findings = Findings::default();
        self.check_metadata(&mut findings);
        self.check_members(&mut findings);
        self.check_delegation_keys(&mut findings);
        for (&id, report) in &self.reports {
            match report {
                Ok(report) => {
                    check_storage(id, report, &mut findings);
                    check_certificates(id, report, &mut findings);
                    check_clock(id, report, &mut findings);
                    check_replicas(id, report, &mut findings);
                }
                Err(reason) => {
                    let text =
                        format!("broker {id} did not report the state of its partitions: {reason}");
                    findings.add(Level::Degraded, Subject::Unavailable(id), text);
                }
            }
        }
        if let Some(single) = &self.single_replicas {
            findings.add(
                Level::Warning,
                Subject::SingleReplicas(single.command()),
                single.to_string(),
            );
        }
        sort::by(&mut findings.0, |a, b| a.subject.cmp(&b.subject));
        findings.0
    }

    fn check_metadata(&self, findings: &mut Findings) {
        if self.controller.is_none() {
            let text = "this broker knows no leader of the metadata quorum: metadata cannot be changed. \
                 Start a majority of the voters; if they cannot return, accept the loss of their \
                 changes with `millctl cluster recover`";
            findings.add(Level::Failure, Subject::Cluster, text.to_owned());
        }
        // The responding broker's metadata may be empty or stale, and wrongly look healthy.
        let id = self.responder;
        let text = match self.member(id).map(|it| it.mode) {
            None => format!(
                "the responding broker {id} is not registered in its cluster, or has not yet seen \
                 its registration; see its log for the reason"
            ),
            Some(BrokerMode::Fenced) => format!(
                "the responding broker {id} has not joined its cluster, so its metadata may be out \
                 of date: use another broker, or try again later"
            ),
            Some(BrokerMode::Active | BrokerMode::ShuttingDown) => return,
        };
        findings.add(Level::Failure, Subject::Cluster, text);
    }

    fn check_members(&self, findings: &mut Findings) {
        for &Member { id, mode, replicas } in &self.members {
            let describe =
                |state| format!("broker {id} is {state}: it holds {replicas} partitions");
            match mode {
                BrokerMode::Fenced if id == self.responder => {}
                BrokerMode::Fenced => findings.add(
                    Level::Degraded,
                    Subject::Unavailable(id),
                    describe("fenced"),
                ),
                BrokerMode::ShuttingDown => findings.add(
                    Level::Degraded,
                    Subject::Broker(id),
                    describe("shutting down"),
                ),
                BrokerMode::Active => {
                    if let Some(Ok(report)) = self.reports.get(&id)
                        && let (Some(reason), None) = (&report.not_ready, &report.disk)
                    {
                        findings.add(
                            Level::Failure,
                            Subject::Broker(id),
                            format!("broker {id} is not ready: {reason}"),
                        );
                    }
                }
            }
        }
        for &id in &self.voters {
            if self.member(id).is_none() && id != self.responder {
                let text = format!(
                    "broker {id} is a voter in the metadata quorum but is not registered: it has \
                     not joined yet, or it was unregistered and has not been replaced yet"
                );
                findings.add(Level::Degraded, Subject::Broker(id), text);
            }
        }
    }

    fn check_delegation_keys(&self, findings: &mut Findings) {
        let mut keys = BTreeMap::<_, Vec<String>>::new();
        for (id, report) in &self.reports {
            // A report without a version is the partial one of an earlier release.
            if let Ok(report @ ProblemsDocument { version: 1.., .. }) = report {
                keys.entry(report.delegation_key)
                    .or_default()
                    .push(id.to_string());
            }
        }
        if keys.len() > 1 {
            let groups = keys.iter().map(|(key, brokers)| match key {
                Some(_) => format!("one value on {}", brokers.join(",")),
                None => format!("not set on {}", brokers.join(",")),
            });
            let groups = groups.collect::<Vec<_>>().join("; ");
            let text = format!("delegation.token.secret.key differs between brokers: {groups}");
            findings.add(Level::Failure, Subject::Cluster, text);
        }
    }

    fn member(&self, id: BrokerId) -> Option<&Member> {
        self.members.iter().find(|it| it.id == id)
    }
}

fn check_storage(id: BrokerId, report: &ProblemsDocument, findings: &mut Findings) {
    let mut add = |level, text| findings.add(level, Subject::Storage(id), text);
    if let Some(fault) = &report.disk {
        let text = match report.is_cpu_throttled && fault != "full" {
            true => format!("writes of broker {id} are {fault} while its CPU quota throttles it"),
            false => format!("the disk of broker {id} is {fault}"),
        };
        add(Level::Failure, text);
    }
    for problem in report.open_files.iter().chain(&report.storage) {
        add(Level::Failure, format!("broker {id}: {problem}"));
    }
    for warning in report
        .filling
        .iter()
        .chain(&report.mirrors)
        .chain(&report.limits)
    {
        add(Level::Warning, format!("broker {id}: {warning}"));
    }
    // Damage that is not repaired is among the replicas' problems.
    if let Some(repairs) = report.repairs {
        add(Level::Note, format!("broker {id}: {repairs}"));
    }
}

fn check_certificates(id: BrokerId, report: &ProblemsDocument, findings: &mut Findings) {
    for expiry in &report.expiring {
        let level = match expiry.has_expired() {
            true => Level::Failure,
            false => Level::Warning,
        };
        findings.add(level, Subject::Broker(id), format!("broker {id}: {expiry}"));
    }
    for reason in &report.certificates {
        let text = format!(
            "broker {id} keeps its previous certificates because the new ones cannot be used: {reason}"
        );
        findings.add(Level::Degraded, Subject::Broker(id), text);
    }
}

fn check_clock(id: BrokerId, report: &ProblemsDocument, findings: &mut Findings) {
    for problem in &report.clock {
        let text = format!("broker {id}: {problem}");
        findings.add(Level::Warning, Subject::Broker(id), text);
    }
}

fn check_replicas(id: BrokerId, report: &ProblemsDocument, findings: &mut Findings) {
    for it in &report.troubles {
        let text = format!(
            "{}-{} on broker {id}: {}",
            it.topic, it.partition, it.message
        );
        findings.add(Level::Failure, Subject::Replica(id, it.topic.clone()), text);
    }
    if let omitted @ 1.. = report.total.saturating_sub(report.troubles.len() as u64) {
        let text = format!(
            "broker {id} has problems in {}",
            pluralize(omitted, "more partition")
        );
        findings.add(Level::Failure, Subject::OtherReplicas(id), text);
    }
    for records in &report.set_aside {
        findings.add(
            Level::Warning,
            Subject::SetAside(id),
            format!("broker {id}: {records}"),
        );
    }
}

#[derive(Default)]
struct Findings(Vec<Finding>);

impl Findings {
    fn add(&mut self, level: Level, subject: Subject, text: String) {
        self.0.push(Finding {
            level,
            subject,
            text,
        });
    }
}

/// Whether a list has all entries of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Coverage {
    /// No entry is missing.
    Complete,
    /// The list is truncated, or lacks a broker.
    Partial,
}

/// The partitions that transactions have blocked for long, oldest first. There is at least one.
#[derive(Debug)]
pub struct LongTransactions {
    blocked: Vec<HeldBackEntry>,
    age_ms: i64,
}

impl LongTransactions {
    /// Selects them from all partitions with an open transaction.
    #[must_use]
    pub fn select(mut blocked: Vec<HeldBackEntry>, now_ms: i64) -> Option<Self> {
        let age = |it: &HeldBackEntry| now_ms.saturating_sub(it.since_ms);
        blocked.retain(|it| it.is_late || age(it) >= LONG_TRANSACTION_MS);
        sort::by_key(&mut blocked, |it| it.since_ms);
        let age_ms = age(blocked.first()?);
        Some(Self { blocked, age_ms })
    }

    /// Returns the partition with the oldest transaction.
    #[must_use]
    pub fn oldest(&self) -> &HeldBackEntry {
        &self.blocked[0]
    }

    /// Returns all partitions.
    #[must_use]
    pub fn into_partitions(self) -> Vec<HeldBackEntry> {
        self.blocked
    }

    /// Describes them. `id` is the transactional ID of the oldest, if it is known.
    #[must_use]
    pub fn finding(&self, id: Option<&str>, coverage: Coverage) -> Finding {
        let oldest = self.oldest();
        let name = match id {
            Some(id) => format!("transaction {}", visible(id, MAX_ID_LEN)),
            None => format!("a transaction of producer {}", oldest.producer_id),
        };
        let bound = match coverage {
            Coverage::Complete => "",
            Coverage::Partial => "at least ",
        };
        Finding {
            level: if oldest.is_late {
                Level::Failure
            } else {
                Level::Warning
            },
            subject: Subject::Transactions,
            text: format!(
                "{name} has been open in {} for {}. Consumers with read_committed cannot read {bound}{} in {bound}{}",
                oldest.topic,
                format_duration(self.age_ms),
                pluralize(self.blocked.iter().map(HeldBackEntry::lag).sum(), "record"),
                pluralize(self.blocked.len() as u64, "partition"),
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
    use serde_json::json;

    use super::Level::{Degraded, Failure, Note, Warning};
    use super::*;

    const IDS: [BrokerId; 2] = [BrokerId(1), BrokerId(2)];

    fn healthy() -> ClusterSnapshot {
        let report = ProblemsDocument {
            version: 1,
            ..ProblemsDocument::default()
        };
        let member = |id| Member {
            id,
            mode: BrokerMode::Active,
            replicas: 5,
        };
        ClusterSnapshot {
            responder: IDS[0],
            controller: Some(IDS[0]),
            voters: IDS.into(),
            members: IDS.map(member).into(),
            reports: IDS.map(|id| (id, Ok(report.clone()))).into(),
            single_replicas: None,
        }
    }

    #[track_caller]
    fn assert_finds(level: Level, text: &str, change: impl FnOnce(&mut ClusterSnapshot)) {
        let mut snapshot = healthy();
        change(&mut snapshot);
        let findings = snapshot.findings();
        assert!(
            matches!(&findings[..], [it] if it.level == level && it.text.contains(text)),
            "{findings:?}"
        );
    }

    #[test]
    fn each_membership_fault_has_one_finding() {
        assert_eq!(healthy().findings(), []);
        assert_finds(Failure, "no leader", |it| it.controller = None);
        assert_finds(Failure, "1 is not registered", |it| {
            it.members.retain(|it| it.id != IDS[0])
        });
        assert_finds(Failure, "has not joined", |it| {
            it.members[0].mode = BrokerMode::Fenced
        });
        assert_finds(Degraded, "2 is fenced", |it| {
            it.members[1].mode = BrokerMode::Fenced
        });
        assert_finds(Degraded, "3 is a voter", |it| it.voters.push(BrokerId(3)));
        assert_finds(Degraded, "2 did not report", |it| {
            it.reports.insert(IDS[1], Err("closed".to_owned()));
        });
    }

    #[test]
    fn each_field_of_a_report_has_one_finding() {
        let expiry = |seconds| json!([{"certificate": "server", "seconds": seconds}]);
        let replica = json!([{"topic": "t", "partition": 1, "message": "full"}]);
        let repairs = json!({"scrub_findings": 1, "log_repairs": 2});
        for (field, value, level, text) in [
            ("not_ready", json!("no keys"), Failure, "not ready: no keys"),
            ("disk", json!("slow"), Failure, "disk of broker 2 is slow"),
            ("storage", json!(["down"]), Failure, "broker 2: down"),
            ("open_files", json!("limit"), Failure, "broker 2: limit"),
            ("limits", json!(["refused"]), Warning, "broker 2: refused"),
            ("clock", json!(["stepped"]), Warning, "broker 2: stepped"),
            ("filling", json!(["/a"]), Warning, "broker 2: /a"),
            ("certificates", json!(["a.pem"]), Degraded, "used: a.pem"),
            ("expiring", expiry(-1), Failure, "expired"),
            ("expiring", expiry(0), Warning, "expires in"),
            ("set_aside", json!(["t-0"]), Warning, "broker 2: t-0"),
            ("repairs", repairs, Note, "2 repairs"),
            (
                "delegation_key",
                json!(7),
                Failure,
                "not set on 1; one value on 2",
            ),
            ("troubles", replica, Failure, "t-1 on broker 2: full"),
            ("total", json!(2), Failure, "2 more partitions"),
        ] {
            let mut report = json!({"version": 1, "total": 0, "troubles": []});
            report[field] = value;
            assert_finds(level, text, |it| {
                it.reports
                    .insert(IDS[1], Ok(serde_json::from_value(report).unwrap()));
            });
        }
    }

    #[test]
    fn only_a_late_transaction_is_unhealthy() {
        let level = |now_ms, is_late| {
            let entry = HeldBackEntry {
                is_late,
                ..HeldBackEntry::default()
            };
            LongTransactions::select(vec![entry], now_ms)
                .map(|it| it.finding(None, Coverage::Complete).level)
        };
        assert_eq!(level(29_999, false), None);
        assert_eq!(level(30_000, false), Some(Warning));
        assert_eq!(level(30_000, true), Some(Failure));
    }
}
