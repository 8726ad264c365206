//! `millrace-bench capture`: observes a cluster in rounds, and describes its traffic as a workload.
//!
//! | file | purpose |
//! | --- | --- |
//! | `source`, `native`, `kafka` | the readings of a cluster, by protocol |
//! | `commits` | how often groups commit, from their offsets |
//! | `tally` | the sums of all rounds, without I/O |
//! | `shape` | the workload that the sums imply, without I/O |
//! | `fit` | the client settings that reproduce measured batches, without I/O |
//!
//! **Invariant:** a capture changes nothing in the cluster. Its file has no key, value, address or
//! client ID, and no name unless the user asks for names.

mod commits;
mod fit;
mod kafka;
mod native;
mod shape;
mod source;
mod tally;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use tokio::task::JoinSet;

use self::source::{Source, is_denied, with_timeout};
use self::tally::Tally;
use crate::options::CaptureOptions;
use crate::replay::Captured;
use crate::{BenchError, interrupt, progress};

const MAX_DURATION: Duration = Duration::from_secs(24 * 3_600);

/// A capture has about this many rounds, within the limits on their interval.
const ROUNDS: u32 = 10;
const MIN_INTERVAL: Duration = Duration::from_secs(1);

/// This is well within the time for which a broker keeps recording requests.
const MAX_INTERVAL: Duration = Duration::from_secs(20);

/// The time of a round after which no more batches are sampled.
const SAMPLING_TIME: Duration = Duration::from_secs(10);

/// The most groups whose offsets are polled.
const MAX_WATCHED_GROUPS: usize = 256;

/// Observes the cluster until the duration has passed or a signal arrives.
///
/// # Errors
/// The cluster is unreachable or denies the first reading, or no record was produced.
pub async fn run(options: &CaptureOptions) -> Result<Captured, BenchError> {
    if !(MIN_INTERVAL..=MAX_DURATION).contains(&options.duration) {
        return Err(BenchError::Options(
            "--duration must be from 1s to 24h".to_owned(),
        ));
    }
    let scratch = tempfile::tempdir()?;
    let source = Source::connect(options, scratch.path()).await?;
    let mut capture = Capture {
        rounds: source.rounds(),
        tally: Tally::default(),
        watchers: commits::Watchers::default(),
        source,
    };
    let started_at = Instant::now();
    let first = capture.rounds.next().await?;
    capture.tally.add(first, Duration::ZERO);
    capture
        .tally
        .notes
        .extend(capture.source.hidden_topics().await);
    interrupt::set_measuring(true);
    capture.observe(started_at, options.duration).await;
    interrupt::set_measuring(false);
    let Capture {
        source,
        mut tally,
        watchers,
        ..
    } = capture;
    tally.watched_commits = watchers.finish().await;
    let captured = shape::workload(&tally, source.is_millrace(), options.keep_names);
    source.close().await;
    for note in &captured.notes {
        eprintln!(
            "millrace-bench: {}",
            millrace_latency::display::visible(note, 600)
        );
    }
    match captured.topics.iter().any(|topic| topic.rate > 0.0) {
        true => Ok(captured),
        false => Err(BenchError::Run(
            "no record was produced to a topic on which you have the Describe permission"
                .to_owned(),
        )),
    }
}

struct Capture {
    source: Source,
    rounds: source::Rounds,
    tally: Tally,
    watchers: commits::Watchers,
}

impl Capture {
    async fn observe(&mut self, started_at: Instant, duration: Duration) {
        let interval = (duration / ROUNDS).clamp(MIN_INTERVAL, MAX_INTERVAL);
        let rounds = duration.div_duration_f64(interval).ceil() as u32;
        let bar = progress::bar(
            rounds.into(),
            "{elapsed_precise} {bar:30} {percent:>3} %  capturing",
        );
        for round in 1..=rounds {
            let due = started_at + duration * round / rounds;
            if due < Instant::now() && round < rounds {
                continue;
            }
            tokio::select! {
                () = tokio::time::sleep_until(due.into()) => {}
                () = interrupt::signalled() => {}
            }
            let (at, is_first) = (started_at.elapsed(), self.tally.seconds == 0.0);
            let is_interrupted = interrupt::is_signalled();
            match self.rounds.next().await {
                Ok(round) => {
                    let picks = self.tally.add(round, at);
                    self.sample(picks).await;
                }
                Err(_) => self.tally.note_outage(at),
            }
            self.describe_topics().await;
            if is_first || is_interrupted || round == rounds {
                self.describe_groups(is_first).await;
            }
            if is_interrupted {
                let note = format!(
                    "the capture was interrupted after {:.0} s",
                    at.as_secs_f64()
                );
                self.tally.notes.insert(note);
                break;
            }
            bar.set_position(round.into());
        }
        bar.finish_and_clear();
    }

    async fn sample(&mut self, picks: Vec<tally::Pick>) {
        let (deadline, mut failed) = (Instant::now() + SAMPLING_TIME, BTreeSet::new());
        for pick in picks {
            if failed.contains(&pick.broker) || Instant::now() > deadline {
                continue;
            }
            match with_timeout(self.rounds.batches(&pick)).await {
                Ok(sample) => self.tally.add_sample(&pick, sample),
                Err(error) if is_denied(&error) => self.tally.deny(&pick.topic, "Read"),
                Err(BenchError::TimedOut(_)) => drop(failed.insert(pick.broker)),
                // The partition has moved or is gone, which the next round shows.
                Err(_) => {}
            }
        }
    }

    /// Reads the settings of new topics, unless the cluster stops responding.
    async fn describe_topics(&mut self) {
        for key in self.tally.undescribed_topics() {
            let name = self.tally.topics[&key].info.name.clone();
            match with_timeout(self.rounds.settings(&name)).await {
                Ok(settings) => self.tally.set_settings(&key, settings),
                Err(error) if is_denied(&error) => self.tally.deny(&key, "DescribeConfigs"),
                Err(BenchError::TimedOut(_)) => return,
                Err(_) => {}
            }
        }
    }

    async fn describe_groups(&mut self, starts_watchers: bool) {
        let Ok(names) = with_timeout(self.source.groups()).await else {
            if self.tally.groups.is_empty() {
                self.tally
                    .notes
                    .insert("the groups could not be listed".to_owned());
            }
            return;
        };
        let (mut failures, mut names) = (BTreeMap::<bool, usize>::new(), names.into_iter());
        let mut tasks = JoinSet::new();
        loop {
            // Several at a time, so that a dead coordinator does not multiply its timeout.
            for name in names.by_ref().take(16 - tasks.len()) {
                let source = self.source.clone();
                tasks.spawn(async move { (with_timeout(source.group(&name)).await, name) });
            }
            match tasks.join_next().await {
                Some(Ok((Ok(group), name))) if !group.topics.is_empty() => {
                    self.tally.groups.insert(name, group);
                }
                Some(Ok((Err(error), name))) if !self.tally.groups.contains_key(&name) => {
                    *failures.entry(is_denied(&error)).or_default() += 1;
                }
                Some(_) => {}
                None => break,
            }
        }
        for (is_denied, count) in failures {
            let reason = match is_denied {
                true => "the Describe permission on them is missing",
                false => "they could not be described",
            };
            let note = format!("{count} of the groups are left out, because {reason}");
            self.tally.notes.insert(note);
        }
        if starts_watchers {
            for probe in self.tally.commit_probes().take(MAX_WATCHED_GROUPS) {
                self.watchers.watch(&self.source, probe);
            }
        }
    }
}
