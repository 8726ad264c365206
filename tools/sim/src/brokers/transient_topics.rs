//! Creates and deletes topics while clients write to them. Waiting clients must get a response, and
//! the topics' files must be removed.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use futures_lite::future::zip;
use millrace_kafka::ProduceRequest;
use millrace_model::ErrorCode;
use millrace_runtime::{random, sleep};

use super::client::{MAX_RESPONSE_TIME, PRODUCE, pause, retry};
use super::context::ClientContext;
use super::machine::Machine;
use super::native::{Carriers, filler_frame};
use super::topics::{code_of, produce_filler, try_create, try_delete};
use crate::trace::{Violation, ensure};

/// The number of batches in flight to a topic that is about to be deleted.
const MAX_IN_FLIGHT: usize = 4;

/// The client's name in violation messages.
const WRITER: &str = "a producer to a deleted topic";

/// Repeatedly creates a topic and deletes it while writing to it over either protocol, until the
/// quiet phase.
pub(super) async fn create_and_delete(context: ClientContext) {
    let client = &context.client;
    for number in 0.. {
        let name = format!("passing-{number}");
        let settings = [("min.insync.replicas", "2")];
        while try_create(client, &name, 1, 3, &settings).await.is_none() {
            if context.is_quiet.get() {
                return;
            }
            pause().await;
        }
        // Give the topic's leader time to start.
        pause().await;
        let writing = async {
            match random() % 4 {
                0 => write_natively(&context, &name, Carriers::Streams).await,
                1 => write_natively(&context, &name, Carriers::channels()).await,
                _ => write(&context, &name).await,
            }
        };
        let deleting = async {
            sleep(Duration::from_millis(random() % 40)).await;
            retry(async || try_delete(client, &name).await).await;
        };
        zip(writing, deleting).await;
        if context.is_quiet.get() {
            return;
        }
        sleep(Duration::from_millis(random() % 600)).await;
    }
}

/// The maximum number of batches per topic. The topic may survive, because a broker that did not
/// know it yet may have reported it as deleted.
const MAX_BATCHES: usize = 200;

/// Keeps several batches in flight until one is rejected.
async fn write(context: &ClientContext, name: &str) -> Option<()> {
    let (mut link, _) = context.client.leader(name, 0).await?;
    let request = produce_filler(name, 0, 1).into();
    for sent in 1..=MAX_BATCHES {
        link.send(PRODUCE, &request).await?;
        if sent < MAX_IN_FLIGHT {
            continue;
        }
        let response = link
            .receive::<ProduceRequest>(PRODUCE, MAX_RESPONSE_TIME)
            .await;
        let response = response
            .map_err(|reason| context.on_timeout(reason, WRITER))
            .ok()?;
        (code_of(&response) == ErrorCode::None).then_some(())?;
    }
    Some(())
}

/// Like `write`, on a native stream or channel, where no request timeout can mask a missing response.
async fn write_natively(context: &ClientContext, name: &str, carriers: Carriers) -> Option<()> {
    let leader = context.client.native_leader(name, 0).await?;
    let carrier = carriers.for_producer(&leader).await?;
    let mut sink = carrier.produce(leader.log).await?.ok()?;
    let frame = filler_frame(leader.log, 1);
    let (mut in_flight, mut sent) = (0, 0);
    loop {
        // A broker that stops reading must still respond to what it has read, or end the stream.
        while in_flight < MAX_IN_FLIGHT && sent < MAX_BATCHES && sink.send(&frame).await.is_some() {
            (in_flight, sent) = (in_flight + 1, sent + 1);
        }
        if in_flight == 0 {
            return Some(());
        }
        (sink.ack().await?.error() == ErrorCode::None).then_some(())?;
        in_flight -= 1;
    }
}

/// Checks that a machine has logs only for these topic ids.
pub(super) fn check_files(machine: &Machine, topics: &BTreeSet<String>) -> Result<(), Violation> {
    for (path, _) in machine.disk().files(Path::new("/data/logs")) {
        let log = path.parent().and_then(Path::file_name).unwrap_or_default();
        let log = log.to_string_lossy();
        ensure!(
            topics.iter().any(|topic| log.starts_with(topic)),
            "broker {} keeps {} of a deleted topic",
            machine.id,
            path.display()
        );
    }
    Ok(())
}
