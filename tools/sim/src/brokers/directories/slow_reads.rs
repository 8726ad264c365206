//! Requests between two shards while reads for another request wait for the only disk.

use std::pin::pin;
use std::time::Duration;

use futures_lite::future::{or, poll_once};
use millrace_runtime::sleep;

use super::{Cluster, PARTITIONS, simulate};

/// Fetches at the end of all partitions while a Fetch of their uncached records hangs.
///
/// # Panics
/// If that Fetch does not complete first, or the other one does not complete after the disk recovers.
pub fn fetch_during_blocked_read(seed: u64) {
    simulate(seed, 1, 1, "16MiB", async move |cluster| {
        for partition in 0..PARTITIONS {
            cluster.produce(partition, 64 << 10, Duration::from_millis(50), 16);
        }
        sleep(Duration::from_secs(3)).await;
        let ends = fetch(&cluster, &[8; PARTITIONS as usize]).await;
        assert!(ends.iter().all(|end| *end >= 16), "{ends:?}");
        let pace = &cluster.disks[0].1;
        pace.delay_reads();
        pace.hang(true);
        let mut cold = pin!(fetch(&cluster, &[0; PARTITIONS as usize]));
        let at_the_end = async {
            sleep(Duration::from_millis(100)).await;
            Some(fetch(&cluster, &ends).await)
        };
        let first = or(
            async {
                cold.as_mut().await;
                None
            },
            at_the_end,
        )
        .await;
        assert_eq!(first.as_ref(), Some(&ends));
        assert!(poll_once(&mut cold).await.is_none());
        pace.hang(false);
        assert_eq!(cold.await, ends);
    });
}

/// Fetches each partition at its offset, on a new connection. Returns the high watermarks.
async fn fetch(cluster: &Cluster, offsets: &[i64]) -> Vec<i64> {
    let (_, partitions) = cluster.fetch(offsets).await;
    partitions.iter().map(|it| it.high_watermark).collect()
}
