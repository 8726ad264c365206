//! The values in `docs/limits.md`. The rest of that page is written by hand.

use std::fs;
use std::path::Path;

use millrace_engine::config::Layers;

use crate::{check, path};

/// On each line: the beginning of a row of the page, a source file, and a constant in it. The
/// source is read as text because many of these constants are private.
const CONSTANTS: &str = "\
topics in a cluster | replication/src/metadata/limits.rs | MAX_TOPICS
partitions in a cluster | replication/src/metadata/limits.rs | MAX_PARTITIONS
partitions of a topic | replication/src/metadata/limits.rs | MAX_PARTITIONS_PER_TOPIC
size of one metadata change | replication/src/quorum/limits.rs | MAX_COMMAND_LEN
replicas of a partition | replication/src/cluster/mod.rs | MAX_REPLICAS
length of a topic name | storage/model/src/topic_name.rs | MAX_TOPIC_NAME_LEN
bytes of a setting's value | replication/src/metadata/limits.rs | MAX_SETTING_LEN
size of all settings | replication/src/metadata/limits.rs | MAX_SETTINGS_LEN
groups, brokers and metrics | replication/src/cluster/mod.rs | MAX_NAMED_OWNERS
bytes of the name of such | replication/src/cluster/mod.rs | MAX_NAME_LEN
topics that one Metadata | engine/servers/kafka/src/cluster/metadata.rs | MAX_CREATED
partitions in one Describe | engine/servers/kafka/src/admin/cluster.rs | MAX_PARTITIONS_PER_RESPONSE
brokers in a cluster | replication/src/metadata/limits.rs | MAX_BROKERS
voters of | engine/base/config/src/config/cluster.rs | MAX_VOTERS
metadata changes waiting | engine/controller/src/pending_changes.rs | MAX_PENDING_CHANGES
size of a request in which | engine/servers/kafka/src/connection/frames.rs | MAX_MEMBER_REQUEST_LEN
uncompressed size of a batch in | storage/model/src/batch/parts.rs | MAX_UNCOMPRESSED_LEN
size of any other request | engine/servers/kafka/src/connection/frames.rs | MAX_LEN_WITHOUT_RECORDS
size of a request before login | engine/servers/kafka/src/connection/frames.rs | MAX_UNAUTHENTICATED_LEN
elements of an array | net/kafka/src/reader.rs | MAX_ARRAY_LEN
requests in flight | engine/servers/kafka/src/connection/mod.rs | MAX_IN_FLIGHT
fetch sessions of a shard | engine/servers/kafka/src/fetch/session.rs | MAX_SESSIONS
partitions in the fetch sessions | engine/servers/kafka/src/fetch/session.rs | MAX_PARTITIONS
partitions that a shard remembers | engine/servers/kafka/src/fetch/session.rs | MAX_WITHOUT_SESSION
size of a client's metrics | engine/servers/kafka/src/telemetry/mod.rs | MAX_MESSAGE
size of a native control | net/wire/src/lib.rs | MAX_MESSAGE_LEN
streams of a native connection | engine/servers/native/src/stream_limit.rs | MAX_STREAMS
channels of a native stream | net/wire/src/channels.rs | MAX_CHANNELS
channels of a shard | engine/servers/native/src/channels.rs | MAX_SHARD_CHANNELS
bytes of a group id | engine/machines/groups/src/validation.rs | MAX_NAME_LEN
bytes of a group id | engine/machines/transactions/src/request.rs | MAX_NAME_LEN
topics of a share consumer | engine/machines/groups/src/share/mod.rs | MAX_SHARE_TOPICS
bytes of a share group's id | engine/machines/groups/src/share/mod.rs | MAX_SHARE_GROUP_ID_LEN
bytes of a share consumer's | engine/machines/groups/src/share/mod.rs | MAX_SHARE_MEMBER_ID_LEN
milliseconds that a share group's | engine/machines/groups/src/share/mod.rs | STATE_CHANGE_TIMEOUT_MS
partitions named in a request for | engine/servers/kafka/src/groups/share_offsets.rs | MAX_REQUESTED_PARTITIONS
topics that a member names | engine/machines/groups/src/consumer/limits.rs | MAX_SUBSCRIBED_TOPICS
bytes of a member id | engine/machines/groups/src/consumer/limits.rs | MAX_ID_LEN
size of a subscription's | engine/machines/groups/src/consumer/limits.rs | MAX_REGEX_LEN
bytes of an id, rack or host in a Streams group | engine/machines/groups/src/streams/limits.rs | MAX_ID_LEN
size of a stream thread's client tags | engine/machines/groups/src/streams/limits.rs | MAX_TAGS_LEN
size of a Streams topology | engine/machines/groups/src/streams/limits.rs | MAX_TOPOLOGY_LEN
active tasks of a Streams group | engine/machines/groups/src/streams/limits.rs | MAX_TASKS
internal topics that one Streams heartbeat creates | engine/machines/groups/src/streams/limits.rs | MAX_CREATIONS
different regular expressions | engine/machines/groups/src/consumer/limits.rs | MAX_GROUP_REGEXES
open transactions with | engine/machines/groups/src/pending.rs | MAX_PRODUCERS
bytes of a pattern | engine/machines/transactions/src/list.rs | MAX_PATTERN_LEN
access rules | replication/src/cluster/access/mod.rs | MAX_ACLS
bytes of a principal | replication/src/cluster/access/acl.rs | MAX_ACL_TEXT_LEN
filters in one DeleteAcls | replication/src/cluster/access/mod.rs | MAX_WIDE_FILTERS
size of the rules that | replication/src/cluster/access/mod.rs | MAX_REMOVED_LEN
users with passwords | replication/src/cluster/access/mod.rs | MAX_USERS
users, clients and addresses | replication/src/cluster/access/mod.rs | MAX_QUOTA_ENTITIES
logins waiting | engine/operations/src/operations/logins.rs | MAX_WAITING_CHECKS
rules that map certificates | engine/base/security/src/certificate/mapping.rs | MAX_RULES
keys of a token issuer | engine/base/security/src/token/keys.rs | MAX_KEYS
wrong HTTP passwords | engine/servers/http/src/http/sessions.rs | FAILURES_PER_MINUTE
seconds that the doctor | engine/reports/doctor/src/lib.rs | MAX_SECONDS
partitions of a broker that the doctor | engine/shard/src/shard/sample.rs | MAX_PARTITIONS
sources of each kind of event | engine/shard/src/metrics/attribution.rs | MAX_SOURCES
size of `otlp.headers.file` | engine/servers/http/src/otlp/headers.rs | MAX_FILE_LEN
size of a key or value to decode | engine/reports/schema/src/lib.rs | MAX_INPUT_LEN
size of the decoded JSON | engine/reports/schema/src/output.rs | MAX_OUTPUT_LEN
nesting of decoded Avro and Protobuf | engine/reports/schema/src/output.rs | MAX_DEPTH
length of a full type name | engine/reports/schema/src/lib.rs | MAX_NAME_LEN
size of a registry response | engine/reports/schema/src/source.rs | MAX_RESPONSE_LEN
size of a schema with its references | engine/reports/schema/src/source.rs | MAX_TOTAL_LEN
references of a schema | engine/reports/schema/src/source.rs | MAX_REFERENCES
time for a registry request | engine/reports/schema/src/source.rs | TIMEOUT
size of the registry's credentials file | engine/reports/schema/src/source.rs | MAX_CREDENTIALS_LEN
failed lookups per subject in 10 s | engine/reports/schema/src/registry.rs | MAX_FAILURES
time to decode one read of a partition | engine/operations/src/operations/decoding.rs | MAX_TIME
rows of a page | engine/servers/http/src/http/api/mod.rs | MAX_LIMIT
topics with their own histograms | engine/shard/src/metrics/stages.rs | MAX_WATCHED_TOPICS
topics with traffic metrics on a broker | engine/shard/src/metrics/topics.rs | MAX_TOPICS
steps of 30 s in the history | engine/reports/latency/src/history.rs | STEPS
groups in a broker's lag sample | engine/operations/src/cluster_queries/lag.rs | MAX_GROUPS
bytes of a sampled group's id | engine/operations/src/cluster_queries/lag.rs | MAX_NAME_LEN
committed offsets in the metrics | engine/operations/src/coordinator/groups/report.rs | MAX_OFFSETS_PER_SHARD
groups with their lag | engine/operations/src/operations/progress.rs | MAX_GROUPS
topics whose sizes | engine/operations/src/cluster_queries/handler.rs | MAX_TOPICS
ranges of unfinished records | engine/machines/queues/src/share_partition/acquire.rs | MAX_RANGES
record data in a ShareFetch | engine/operations/src/queues/fetch.rs | MAX_RESPONSE
partitions with records in a ShareFetch | engine/operations/src/queues/fetch.rs | ROUND_PARTITIONS
time that an acknowledgement waits | engine/operations/src/queues/requests.rs | TIMEOUT
dead letters in one batch | engine/operations/src/queues/dead_letters.rs | MAX_LETTERS
batches of dead letters in flight | engine/operations/src/queues/dead_letters.rs | MAX_WRITERS
time that a batch of dead letters | engine/operations/src/queues/dead_letters.rs | TIMEOUT
connections in one list | engine/operations/src/observe/connections.rs | MAX_LIMIT
size of a Fetch response | engine/servers/kafka/src/fetch/collect.rs | MAX_RESPONSE
idempotent producers of a partition | storage/src/producers/budget.rs | MAX_PRODUCERS_OF_LOG
uncompressed size of a batch for a delaying | engine/machines/delays/src/delay.rs | MAX_BATCH_BYTES
records in such a batch | engine/machines/delays/src/delay.rs | MAX_BATCH_RECORDS
record headers in such a batch | engine/machines/delays/src/delay.rs | MAX_BATCH_HEADERS
time that a Fetch waits | engine/servers/kafka/src/fetch/collect.rs | MAX_WAIT
time that requests of a throttled | engine/servers/kafka/src/connection/backlog.rs | MAX_AGE";

/// Settings whose default is the limit. Their rows name them.
const SETTINGS: &[&str] = &[
    "transaction.coordinator.max.ids",
    "socket.request.max.bytes",
    "max.connections",
    "group.consumer.max.size",
    "offset.metadata.max.bytes",
];

/// Evaluates the initializer of a constant.
fn evaluate(text: &str) -> u64 {
    let tokens: Vec<&str> = text.split_whitespace().collect();
    match tokens[..] {
        ["i16::MAX", "as", _] => 32_767,
        [count, "<<", bits] => evaluate(count) << evaluate(bits),
        [factor, "*", other] => evaluate(factor) * evaluate(other),
        _ => text
            .trim()
            .trim_start_matches("Duration::from_secs(")
            .replace(['_', ')'], "")
            .parse()
            .expect(text),
    }
}

fn with_separators(number: u64) -> String {
    match number {
        0..1000 => number.to_string(),
        _ => format!("{},{:03}", with_separators(number / 1000), number % 1000),
    }
}

/// Replaces the number at the start of a row's value, in the unit that follows it.
fn set(page: &mut String, row: &str, value: u64) {
    let at = page.find(row).expect(row);
    let start = at + page[at..].find(" | ").unwrap() + " | ".len();
    let end = start + page[start..].find(' ').unwrap();
    let unit = match page[end..].get(..4) {
        Some(" KiB") => 1 << 10,
        Some(" MiB") => 1 << 20,
        _ => 1,
    };
    assert!(
        value.is_multiple_of(unit),
        "{row}: {value} needs a smaller unit"
    );
    page.replace_range(start..end, &with_separators(value / unit));
}

#[test]
fn the_limits_page_is_current() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let mut page = fs::read_to_string(path("limits.md")).unwrap();
    let mut previous = ("", 0);
    for line in CONSTANTS.lines() {
        let [row, file, name] = line.split(" | ").collect::<Vec<_>>()[..] else {
            panic!("{line}");
        };
        let source = fs::read_to_string(root.join(file)).expect(line);
        let (_, rest) = source.split_once(&format!("const {name}:")).expect(line);
        let value = evaluate(rest.split(['=', ';']).nth(1).unwrap());
        assert!(
            previous.0 != row || previous.1 == value,
            "the constants of one row differ: {line}"
        );
        previous = (row, value);
        set(&mut page, &format!("\n| {row}"), value);
    }
    let entries = Layers::default().build().unwrap().config.entries();
    for &name in SETTINGS {
        let entry = entries.iter().find(|entry| entry.name == name).unwrap();
        set(
            &mut page,
            &format!("`{name}`) |"),
            entry.value.parse().unwrap(),
        );
    }
    check("limits.md", &page);
}
