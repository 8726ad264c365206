//! Formats effects as trace lines.

use millrace_transactions::{
    Effect, Flow, Marker, Outcome, Partitions, Producer, Response, TransactionRecord,
    TransactionValue,
};

pub(crate) fn effect(effect: &Effect) -> Vec<String> {
    match effect {
        Effect::Append { write, records } => {
            let decoded = records.iter().map(|record| {
                let value = record.value.as_deref();
                let record = TransactionRecord::decode(&record.key, value).unwrap();
                let value = record.value.as_ref();
                let value = value.map_or_else(|| "removed".to_owned(), self::value);
                format!("  {} {value}", record.transactional_id)
            });
            let head = format!("append {}", write.0);
            std::iter::once(head).chain(decoded).collect()
        }
        Effect::Respond {
            ticket,
            response: reply,
        } => vec![format!("{}: {}", ticket.0, response(reply))],
        Effect::SendMarkers { to, markers } => {
            let head = format!("markers to {to}");
            let markers = markers.iter().map(marker);
            std::iter::once(head).chain(markers).collect()
        }
        Effect::AllocateProducerIds => vec!["producer ids are wanted".to_owned()],
        Effect::Abandoned {
            transactional_id,
            code,
        } => vec![format!("{transactional_id} is given up: {code}")],
        Effect::IdLimitReached { transactional_id } => {
            vec![format!("{transactional_id} exceeds the limit of ids")]
        }
        Effect::WakeAt(at) => vec![format!("wake at {at}")],
    }
}

fn marker(marker: &Marker) -> String {
    format!(
        "  #{} {} {} {} epoch={} {}",
        marker.id.0,
        producer(marker.producer),
        outcome(marker.outcome),
        flow(marker.flow),
        marker.coordinator_epoch,
        partitions(&marker.partitions),
    )
}

fn value(value: &TransactionValue) -> String {
    let mut text = format!("{} {}", value.state.name(), producer(value.producer));
    if let Some(epoch) = value.last_epoch {
        let id = value.previous_id.unwrap_or(value.producer.id);
        text += &format!(" last={}", producer(Producer { id, epoch }));
    }
    if let Some(next) = value.next_id {
        text += &format!(" next={next}");
    }
    if value.flow == Flow::Tv2 {
        text += " tv2";
    }
    if !value.partitions.is_empty() {
        text += &format!(" {}", partitions(&value.partitions));
    }
    if value.started.0 >= 0 {
        text += &format!(" since={}", value.started);
    }
    text
}

fn response(response: &Response) -> String {
    match response {
        Response::Failed(code) => code.to_string(),
        Response::Initialized(it) => format!("producer {}", producer(*it)),
        Response::Added => "added".to_owned(),
        Response::Verified { missing } if missing.is_empty() => "verified".to_owned(),
        Response::Verified { missing } => format!("missing {}", partitions(missing)),
        Response::Ended(next) => format!("ended, next is {}", producer(*next)),
        Response::Listed(entries) => {
            let entries = entries.iter().map(|listed| {
                let (id, state) = (&listed.transactional_id, listed.state.name());
                format!(" {id}={}:{state}", listed.producer_id)
            });
            format!("listed{}", entries.collect::<String>())
        }
        Response::Described(it) => format!(
            "{} {} {} timeout={} since={} {}",
            it.transactional_id,
            it.state.name(),
            producer(it.producer),
            it.timeout_ms,
            it.started,
            partitions(&it.partitions),
        ),
    }
}

fn producer(producer: Producer) -> String {
    format!("{}/{}", producer.id, producer.epoch)
}

const fn outcome(outcome: Outcome) -> &'static str {
    match outcome {
        Outcome::Commit => "commit",
        Outcome::Abort => "abort",
    }
}

const fn flow(flow: Flow) -> &'static str {
    match flow {
        Flow::Tv1 => "tv1",
        Flow::Tv2 => "tv2",
    }
}

fn partitions(partitions: &Partitions) -> String {
    let entries = partitions.iter();
    let entries: Vec<String> = entries.map(|(topic, at)| format!("{topic}-{at}")).collect();
    format!("[{}]", entries.join(" "))
}
