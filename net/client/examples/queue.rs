//! Works on a queue until no records arrive for a while. Start it several times to see the workers
//! share the records, even of a single partition.
//!
//! ```sh
//! cargo run -p millrace-client --example queue -- jobs workers
//! ```

#![allow(clippy::print_stdout, reason = "the example prints its records")]

use std::time::Duration;

use millrace_client::{Client, ClientError, ConnectOptions, QueueOptions, Trust};

/// The program exits after this long without a record.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);

#[tokio::main]
async fn main() -> Result<(), ClientError> {
    let mut arguments = std::env::args().skip(1);
    let topic = arguments.next().unwrap_or_else(|| "jobs".to_owned());
    let group = arguments.next().unwrap_or_else(|| "workers".to_owned());
    let brokers = std::env::var("MILLRACE_BROKER").unwrap_or_else(|_| "localhost".to_owned());
    let options = ConnectOptions::trusting(Trust::FirstUse("known_brokers".into()));
    let client = Client::connect_to(&brokers, options).await?;

    let mut queue = client
        .queue_consumer(QueueOptions::new(group).topic(topic))
        .await?;
    while let Ok(job) = tokio::time::timeout(IDLE_TIMEOUT, queue.receive()).await {
        let job = job?;
        let acknowledgement = match str::from_utf8(job.record.value.as_deref().unwrap_or_default())
        {
            Ok(text) => {
                println!("delivery {}: {text}", job.delivery_count);
                job.accept()
            }
            // A retry cannot repair the record. For a temporary failure, use `release`.
            Err(_) => job.reject(),
        };
        if let Err(error) = acknowledgement.await {
            eprintln!("the record may be delivered again: {error}");
        }
    }
    queue.close().await;
    client.close().await;
    Ok(())
}
