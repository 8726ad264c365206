//! Renders all metrics in either Prometheus text format.
//!
//! Per-shard values have a `shard` label; broker, cluster and group values do not. Histogram
//! buckets have fixed bounds. Their counts come from the HdrHistogram, so a value within 0.1 % of a
//! bound may fall into the adjacent bucket.

use std::collections::BTreeMap;

use millrace_net::pauses::{PauseCause, PauseTotal};

use super::broker::{self, BrokerReport};
use super::exposition::{Family, Kind, Page};
use super::groups::{self, GroupsReport};
use super::transactions::{self, TransactionsReport};
use super::{Counter, Exposition, Gauge, Latency, ShardSnapshot, Stage, Unit, io, topics};

/// Upper bounds of the buckets in nanoseconds: 1, 2, 5 in each decade, from 1 us (below a
/// memory copy) to 10 s (above any healthy wait).
const BOUNDS_NANOS: [u64; 22] = [
    1_000,
    2_000,
    5_000,
    10_000,
    20_000,
    50_000,
    100_000,
    200_000,
    500_000,
    1_000_000,
    2_000_000,
    5_000_000,
    10_000_000,
    20_000_000,
    50_000_000,
    100_000_000,
    200_000_000,
    500_000_000,
    1_000_000_000,
    2_000_000_000,
    5_000_000_000,
    10_000_000_000,
];

/// All metrics of one scrape.
#[derive(Clone, Copy, Debug)]
pub struct Report<'a> {
    /// The snapshots of all shards.
    pub shards: &'a [ShardSnapshot],
    /// The broker-wide and cluster values.
    pub broker: &'a BrokerReport,
    /// The consumer groups.
    pub groups: &'a GroupsReport,
    /// Open transactions.
    pub transactions: &'a TransactionsReport,
}

impl Report<'_> {
    /// Renders the report as text.
    #[must_use]
    pub fn render(&self, format: Exposition) -> String {
        let mut page = Page::new(format);
        counters_and_gauges(&mut page, self.shards);
        rejections(&mut page, self.shards);
        kafka_requests(&mut page, self.shards);
        logins(&mut page, self.shards);
        pauses(&mut page, self.shards);
        stages(&mut page, self.shards);
        io::render(&mut page, self.shards);
        topics::render(&mut page, self.shards);
        broker::render(&mut page, self.broker, self.shards);
        groups::render(&mut page, self.groups);
        transactions::render(&mut page, self.transactions);
        let help = "The Millrace version.";
        let mut build = page.family("build", Kind::Info, Unit::Count, help);
        build.sample(format_args!("version=\"{}\"", millrace_config::VERSION), 1);
        let help = "The I/O backend: uring, or portable if io_uring is unavailable.";
        let mut runtime = page.family("runtime", Kind::Info, Unit::Count, help);
        runtime.sample(format_args!("io=\"{}\"", self.broker.io), 1);
        page.finish()
    }
}

fn counters_and_gauges(page: &mut Page, shards: &[ShardSnapshot]) {
    for &counter in Counter::ALL {
        let (name, unit, help) = (counter.name(), counter.unit(), counter.help());
        let mut family = page.family(name, Kind::Counter, unit, help);
        for shard in shards {
            let labels = format_args!("shard=\"{}\"", shard.shard());
            family.sample(labels, shard.counter(counter));
        }
    }
    for &gauge in Gauge::ALL {
        let (name, unit, help) = (gauge.name(), gauge.unit(), gauge.help());
        let mut family = page.family(name, Kind::Gauge, unit, help);
        for shard in shards {
            let labels = format_args!("shard=\"{}\"", shard.shard());
            family.sample(labels, shard.gauge(gauge));
        }
    }
}

fn rejections(page: &mut Page, shards: &[ShardSnapshot]) {
    let help = "Rejected appends, by Kafka error name.";
    let mut family = page.family("append_errors", Kind::Counter, Unit::Count, help);
    for shard in shards {
        for (code, count) in shard.rejections() {
            let labels = format_args!("shard=\"{}\",error=\"{code}\"", shard.shard());
            family.sample(labels, count);
        }
    }
}

fn kafka_requests(page: &mut Page, shards: &[ShardSnapshot]) {
    let help = "Requests of the Kafka protocol that were answered, by API.";
    let mut family = page.family("kafka_requests", Kind::Counter, Unit::Count, help);
    let mut sums = BTreeMap::new();
    for shard in shards {
        for (api, latency) in shard.kafka_requests() {
            let labels = format_args!("shard=\"{}\",api=\"{api}\"", shard.shard());
            family.sample(labels, latency.histogram.len());
            sums.entry(api)
                .or_insert_with(Latency::coarse)
                .merge(latency);
        }
    }
    let help = "Time from the arrival of a Kafka request until its response is queued, by API.";
    let mut family = page.family(
        "kafka_request_duration",
        Kind::Histogram,
        Unit::Seconds,
        help,
    );
    for (api, latency) in sums {
        histogram(&mut family, &format!("api=\"{api}\""), &latency);
    }
}

fn logins(page: &mut Page, shards: &[ShardSnapshot]) {
    let help = "Client authentications, by mechanism and outcome.";
    let mut family = page.family("logins", Kind::Counter, Unit::Count, help);
    for shard in shards {
        for ((mechanism, is_success), count) in shard.logins() {
            let outcome = if *is_success { "accepted" } else { "refused" };
            let labels = format_args!(
                "shard=\"{}\",mechanism=\"{mechanism}\",outcome=\"{outcome}\"",
                shard.shard()
            );
            family.sample(labels, count);
        }
    }
    let help = "Operations denied by authorization, by resource type.";
    let mut family = page.family("refused_operations", Kind::Counter, Unit::Count, help);
    for shard in shards {
        for (resource, count) in shard.denied_operations() {
            let labels = format_args!("shard=\"{}\",resource=\"{resource}\"", shard.shard());
            family.sample(labels, count);
        }
    }
}

fn pauses(page: &mut Page, shards: &[ShardSnapshot]) {
    let mut render = |name, unit, help, value: fn(PauseTotal) -> f64| {
        let mut family = page.family(name, Kind::Counter, unit, help);
        for shard in shards {
            for (cause, total) in PauseCause::ALL.into_iter().zip(shard.pauses) {
                let labels = format_args!("shard=\"{}\",cause=\"{}\"", shard.shard(), cause.name());
                family.sample(labels, value(total));
            }
        }
    };
    let help = "Times that the shard did not serve clients for 50 ms or more, by cause.";
    render("shard_pauses", Unit::Count, help, |it| it.count as f64);
    let help = "Total length of the shard's pauses, by cause.";
    render("shard_pause", Unit::Seconds, help, |it| {
        it.time.as_secs_f64()
    });
}

fn stages(page: &mut Page, shards: &[ShardSnapshot]) {
    let help = "Time that batches spent in each processing stage.";
    let mut family = page.family("stage_duration", Kind::Histogram, Unit::Seconds, help);
    for shard in shards {
        for &stage in Stage::ALL.iter().filter(|stage| **stage != Stage::Total) {
            if stage == Stage::Remote && shard.stage(stage).histogram.is_empty() {
                continue;
            }
            let labels = format!("shard=\"{}\",stage=\"{}\"", shard.shard(), stage.name());
            histogram(&mut family, &labels, shard.stage(stage));
        }
    }
    // A separate metric, so that a sum over the stages does not count each write twice.
    let help = "Time from the arrival of a write to its acknowledgement: the `total` row.";
    let mut family = page.family("write_duration", Kind::Histogram, Unit::Seconds, help);
    for shard in shards {
        let labels = format!("shard=\"{}\"", shard.shard());
        histogram(&mut family, &labels, shard.stage(Stage::Total));
    }
}

pub(super) fn histogram(family: &mut Family<'_>, labels: &str, latency: &Latency) {
    for (bound, bucket_count) in BOUNDS_NANOS.iter().zip(cumulative(latency)) {
        let le = seconds(*bound);
        family.suffixed_sample(
            "_bucket",
            format_args!("{labels},le=\"{le}\""),
            bucket_count,
        );
    }
    let count = latency.histogram.len();
    family.suffixed_sample("_bucket", format_args!("{labels},le=\"+Inf\""), count);
    family.suffixed_sample("_count", format_args!("{labels}"), count);
    family.suffixed_sample("_sum", format_args!("{labels}"), seconds(latency.sum_nanos));
}

/// Returns the number of values at or below each bound, in one pass over the histogram.
fn cumulative(latency: &Latency) -> [u64; BOUNDS_NANOS.len()] {
    let mut counts = [0; BOUNDS_NANOS.len()];
    for value in latency.histogram.iter_recorded() {
        let bucket = BOUNDS_NANOS.partition_point(|bound| *bound < value.value_iterated_to());
        if let Some(count) = counts.get_mut(bucket) {
            *count += value.count_at_value();
        }
    }
    let mut sum = 0;
    counts.map(|count| {
        sum += count;
        sum
    })
}

/// Formats nanoseconds as exact seconds, with a decimal point and without trailing zeros.
fn seconds(nanos: u64) -> String {
    let text = format!("{}.{:09}", nanos / 1_000_000_000, nanos % 1_000_000_000);
    let short = text.trim_end_matches('0');
    if short.ends_with('.') {
        format!("{short}0")
    } else {
        short.to_owned()
    }
}
