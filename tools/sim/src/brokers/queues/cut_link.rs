//! A scripted history: each link between two brokers is cut in turn. Meanwhile, new groups must be
//! initialized in all partitions of a new topic, and deleted again.

use std::time::Duration;

use millrace_kafka::ShareGroupHeartbeatRequest;

use super::admin;
use crate::brokers::client::{Client, CoordinatorType, retry};
use crate::brokers::faults::Fault;
use crate::brokers::history::{HEAL_TIMEOUT, History, Summary};
use crate::brokers::requests;
use crate::brokers::topics::create;
use crate::trace::Violation;

/// Each broker leads one partition.
const PARTITIONS: i32 = 3;

/// The time for the brokers to notice that a link is down or up.
const SETTLE_TIME: Duration = Duration::from_secs(5);

/// The timeout for a group. It is shorter than the wait for a follower that does not subscribe.
const TIMEOUT: Duration = Duration::from_secs(9);

/// Returns whether this seed has the scripted history.
pub(super) fn cuts_links(seed: u64) -> bool {
    seed % 64 == 63
}

impl History {
    pub(super) fn cut_links(&self) -> Result<Summary, Violation> {
        for (a, b) in [(0, 1), (0, 2), (1, 2)] {
            let topic = format!("cut-{a}-{b}");
            let (client, name) = (self.context.client.clone(), topic.clone());
            let created =
                self.client(async move { create(&client, &name, PARTITIONS, 3, &[]).await });
            self.wait_for(
                &created,
                self.world.age() + HEAL_TIMEOUT,
                "the topic was not created",
            )?;
            self.advance(Duration::from_secs(1))?;
            let (a, b) = (self.machines[a].process, self.machines[b].process);
            self.context.faults.borrow_mut().add(Fault::Cut);
            self.world.cut(a, b);
            self.world.cut(b, a);
            self.advance(SETTLE_TIME)?;
            // These groups belong to different partitions of the offsets topic.
            for group in [format!("{topic}-a"), format!("{topic}-b")] {
                let stalled = format!("group {group} is stalled");
                let done =
                    self.client(use_group(self.context.client.clone(), group, topic.clone()));
                self.wait_for(&done, self.world.age() + TIMEOUT, &stalled)?;
            }
            self.world.heal_network();
            self.advance(SETTLE_TIME)?;
        }
        Ok(self.queue_summary(&[]))
    }
}

/// Joins until all partitions are assigned, and then leaves and deletes the group.
async fn use_group(client: Client, group: String, topic: String) {
    let heartbeat = async |member_epoch| {
        let request = ShareGroupHeartbeatRequest {
            member_epoch,
            ..requests::share_heartbeat(&group, "member", &topic)
        };
        let mut link = client.coordinator(CoordinatorType::Group, &group).await?;
        let response = link.call(1, request).await?;
        response.assignment?.topic_partitions.pop()
    };
    retry(async || {
        heartbeat(0)
            .await
            .filter(|it| it.partitions.len() == PARTITIONS as usize)
    })
    .await;
    retry(async || {
        heartbeat(-1).await;
        admin::delete(&client, &group).await
    })
    .await;
}
