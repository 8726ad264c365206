//! Converts a slow batch to a trace, with a root span and one child span per stage.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use millrace_latency::{SlowEntry, Stage};
use serde_json::{Value, json};

use super::sender::attributes_of;

/// The span kind of the root span.
const SERVER: u8 = 2;

/// The span kind of a stage.
const INTERNAL: u8 = 1;

pub(super) fn from_batch(batch: &SlowEntry) -> Vec<Value> {
    let SlowEntry {
        at_ms,
        topic,
        partition,
        ..
    } = batch;
    let identity = format!(
        "{at_ms} {topic} {partition} {} {}",
        batch.shard, batch.total_us
    );
    // IDs are derived from the batch, so a repeated export produces the same IDs.
    let id = |number: usize| {
        let mut hasher = DefaultHasher::new();
        (&identity, number).hash(&mut hasher);
        format!("{:016x}", hasher.finish())
    };
    let (trace, root) = (format!("{}{}", id(0), id(100)), id(1));
    let end = at_ms.saturating_mul(1_000_000);
    let nanos = |us: f64| (us * 1e3) as i64;
    let mut begin = end - nanos(batch.total_us);
    let attributes = [
        ("messaging.system", "kafka".to_owned()),
        ("messaging.destination.name", topic.clone()),
        ("messaging.destination.partition.id", partition.to_string()),
        ("messaging.message.body.size", batch.bytes.to_string()),
        ("client.address", batch.peer.clone()),
        ("network.protocol.name", batch.protocol.clone()),
        ("millrace.shard", batch.shard.to_string()),
    ];
    let mut spans = vec![json!({
        "traceId": trace,
        "spanId": root,
        "name": format!("produce {topic}"),
        "kind": SERVER,
        "startTimeUnixNano": begin.to_string(),
        "endTimeUnixNano": end.to_string(),
        "attributes": attributes_of(attributes),
    })];
    for (at, (stage, us)) in Stage::PRODUCE.iter().zip(&batch.stages_us).enumerate() {
        let done = begin + nanos(*us);
        if done > begin {
            spans.push(json!({
                "traceId": trace,
                "spanId": id(at + 2),
                "parentSpanId": root,
                "name": stage.name(),
                "kind": INTERNAL,
                "startTimeUnixNano": begin.to_string(),
                "endTimeUnixNano": done.to_string(),
            }));
        }
        begin = done;
    }
    spans
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stage_spans_are_sequential_within_their_parent() {
        let batch = SlowEntry {
            at_ms: 1_000,
            topic: "orders".to_owned(),
            total_us: 500.0,
            stages_us: vec![0.0, 100.0, 0.0, 50.0, 300.0, 0.0, 50.0],
            ..SlowEntry::default()
        };
        let spans = from_batch(&batch);
        let field = |span: &Value, name: &str| span[name].as_str().unwrap_or_default().to_owned();
        let actual: Vec<_> = spans
            .iter()
            .map(|span| {
                (
                    field(span, "name"),
                    field(span, "startTimeUnixNano"),
                    field(span, "endTimeUnixNano"),
                )
            })
            .collect();
        let expected = [
            ("produce orders", "999500000", "1000000000"),
            ("receive", "999500000", "999600000"),
            ("append", "999600000", "999650000"),
            ("device", "999650000", "999950000"),
            ("ack", "999950000", "1000000000"),
        ];
        let expected =
            expected.map(|(name, from, to)| (name.to_owned(), from.to_owned(), to.to_owned()));
        assert_eq!(actual, expected);
        assert_eq!(field(&spans[1], "parentSpanId"), field(&spans[0], "spanId"));
        assert_eq!(
            (
                field(&spans[0], "traceId").len(),
                field(&spans[0], "spanId").len()
            ),
            (32, 16)
        );
    }
}
