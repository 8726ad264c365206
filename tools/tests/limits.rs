//! The values in `docs/limits.md` are those of the constants in the source.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::fs;
use std::path::Path;

/// On each line: the beginning of a row of the page, a file, and a constant in it.
const ROWS: &str = "\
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
topics that one Metadata | engine/src/kafka/cluster/metadata.rs | MAX_CREATED
partitions in one Describe | engine/src/kafka/admin/cluster.rs | MAX_PARTITIONS_AN_ANSWER
brokers in a cluster | replication/src/metadata/limits.rs | MAX_BROKERS
voters of | engine/src/config/cluster.rs | MAX_VOTERS
metadata changes waiting | engine/controller/src/asks.rs | MAX_ASKS
size of a request in which | engine/src/kafka/connection/frames.rs | LONGEST_OF_A_MEMBER
size of any other request | engine/src/kafka/connection/frames.rs | LONGEST_WITHOUT_RECORDS
size of a request before login | engine/src/kafka/connection/frames.rs | LONGEST_OF_A_STRANGER
elements of an array | net/kafka/src/reader.rs | MAX_ARRAY_LEN
requests in flight | engine/src/kafka/connection/mod.rs | MAX_IN_FLIGHT
fetch sessions of a shard | engine/src/kafka/fetch/session.rs | MAX_SESSIONS
partitions in the fetch sessions | engine/src/kafka/fetch/session.rs | MAX_PARTITIONS
size of a client's metrics | engine/src/kafka/telemetry/mod.rs | MAX_MESSAGE
size of a native control | net/wire/src/lib.rs | MAX_MESSAGE_LEN
streams of a native connection | engine/src/native/allowance.rs | MAX_STREAMS
bytes of a group id | engine/groups/src/legal.rs | MAX_NAME_LEN
bytes of a group id | engine/transactions/src/request.rs | MAX_NAME_LEN
topics that a member names | engine/groups/src/consumer/limits.rs | MAX_SUBSCRIBED_TOPICS
bytes of a member id | engine/groups/src/consumer/limits.rs | MAX_ID_LEN
size of a subscription's | engine/groups/src/consumer/limits.rs | MAX_REGEX_LEN
different regular expressions | engine/groups/src/consumer/limits.rs | MAX_GROUP_REGEXES
open transactions with | engine/groups/src/pending.rs | MAX_PRODUCERS
bytes of a pattern | engine/transactions/src/list.rs | MAX_PATTERN_LEN
access rules | replication/src/cluster/access/mod.rs | MAX_ACLS
bytes of a principal | replication/src/cluster/access/acl.rs | MAX_ACL_TEXT_LEN
filters in one DeleteAcls | replication/src/cluster/access/mod.rs | MAX_WIDE_FILTERS
size of the rules that | replication/src/cluster/access/mod.rs | MAX_REMOVED_LEN
users with passwords | replication/src/cluster/access/mod.rs | MAX_USERS
users, clients and addresses | replication/src/cluster/access/mod.rs | MAX_QUOTA_ENTITIES
logins waiting | engine/src/operations/logins.rs | MAX_WAITING_CHECKS
rules that map certificates | engine/security/src/certificate/mapping.rs | MAX_RULES
keys of a token issuer | engine/security/src/token/keys.rs | MAX_KEYS
rows of a page | engine/src/http/api/mod.rs | MAX_LIMIT
committed offsets in the metrics | engine/src/coordinator/groups/report.rs | MAX_OFFSETS_A_SHARD
groups with their lag | engine/src/operations/progress.rs | MAX_GROUPS
topics whose sizes | engine/src/neighbours/answer.rs | MAX_TOPICS
connections in one list | engine/src/observe/connections.rs | MAX_LIMIT";

fn read(path: &str) -> String {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    fs::read_to_string(root.join(path)).unwrap()
}

/// A value as the page or the source writes it.
fn number(text: &str) -> u64 {
    let words: Vec<&str> = text.split_whitespace().collect();
    match words[..] {
        ["i16::MAX", "as", _] => 32_767,
        [count, "KiB"] => number(count) << 10,
        [count, "MiB"] => number(count) << 20,
        [count, "<<", bits] => number(count) << number(bits),
        [one, "*", other] => number(one) * number(other),
        _ => text.trim().replace([',', '_'], "").parse().expect(text),
    }
}

#[test]
fn the_page_of_limits_has_the_values_of_the_source() {
    let page = read("docs/limits.md");
    for line in ROWS.lines() {
        let [row, file, name] = line.split(" | ").collect::<Vec<_>>()[..] else {
            panic!("{line}");
        };
        let (_, rest) = page.split_once(&format!("\n| {row}")).expect(line);
        let documented = rest.split('|').nth(1).unwrap();
        let source = read(file);
        let (_, rest) = source.split_once(&format!("const {name}:")).expect(line);
        let value = rest.split(['=', ';']).nth(1).unwrap();
        assert_eq!(number(documented), number(value), "{line}");
    }
}
