//! The task that receives a consumer's frames from one broker shard.
//!
//! It always reads the stream. Credit makes the broker wait for a slow application, so responses
//! and errors never wait behind frames that have no room.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::Bytes;
use millrace_model::FrameHeader;
use millrace_wire::{ChannelId, ChannelRecord, ConsumeChannelsOpen};

use super::credit::{ChannelCredit, HeldCredit, Released};
use super::feed::{FeedSource, Numbered};
use super::fetcher::Fetcher;
use crate::channels::{
    Channels, Departure, Entrance, Event, LeaderCheck, Member, Purpose, Rings, Route,
};
use crate::client::LEADER_CHECK_INTERVAL;
use crate::runtime::Alarm;
use crate::statistics::ConsumeCounts;
use crate::transport::KEEP_ALIVE_INTERVAL;
use crate::{ClientError, IsolationLevel};

/// A broker in a cluster that sends nothing for this long may have failed, because a keep-alive was
/// sent in the meantime.
const SILENCE_TIMEOUT: Duration = KEEP_ALIVE_INTERVAL.saturating_mul(2);

/// The credit of a stream is at most that of this many channels. More would only wait in memory.
const CHANNEL_WINDOWS: u32 = 2;

struct Session {
    feed: Arc<FeedSource>,
    entrance: Entrance<Box<Fetcher>>,
    channels: Channels<Partition>,
    released: Arc<Released>,
    channel_window: u32,
    rings: Rings,
    /// The channels that may not be open yet, oldest first.
    opening: VecDeque<ChannelId>,
    /// When to look for channels that have waited too long to open.
    opening_check_at: Option<Instant>,
    /// When to check for silence, and the datagram count at the previous check.
    silence_check: Option<(Instant, u64)>,
    leader_check: LeaderCheck,
    /// The channels of the running leader check.
    checked: Vec<ChannelId>,
    alarm: Alarm,
    /// The items of the current poll.
    items: Vec<Numbered>,
    counts: ConsumeCounts,
}

struct Partition {
    fetcher: Box<Fetcher>,
    checksum_seed: u32,
    credit: Arc<ChannelCredit>,
    /// When the channel was requested, until it is open.
    opening_since: Option<Instant>,
}

/// Runs until the stream breaks or no partition is left.
pub(super) async fn run(feed: Arc<FeedSource>, entrance: Entrance<Box<Fetcher>>) {
    let client = &feed.client;
    let reads_uncommitted = client.isolation_level() == IsolationLevel::ReadUncommitted;
    let purpose = Purpose::Consume(ConsumeChannelsOpen { reads_uncommitted });
    let Some(channels) = entrance.open(client, purpose).await else {
        return;
    };
    let channel_window = client.shared().options.stream_window_bytes.max(1);
    let share = feed.buffer_bytes.div_ceil(feed.sessions.len().max(1));
    let share = u32::try_from(share).unwrap_or(u32::MAX);
    let window = share.min(channel_window.saturating_mul(CHANNEL_WINDOWS));
    let route = Route {
        doorbell: Arc::clone(&entrance.doorbell),
        channel: ChannelId::STREAM,
    };
    let released = Arc::new(Released::new(route.clone(), window));
    let credit = Arc::new(ChannelCredit {
        channel: Released::new(route, window),
        stream: Arc::clone(&released),
    });
    feed.release_after_queued(HeldCredit::new(&credit, window as usize));
    let mut session = Session {
        alarm: Alarm::new(&client.shared().runtime),
        feed,
        entrance,
        channels,
        released,
        channel_window,
        rings: Rings::default(),
        opening: VecDeque::new(),
        opening_check_at: None,
        silence_check: None,
        leader_check: LeaderCheck::default(),
        checked: Vec::new(),
        items: Vec::new(),
        counts: ConsumeCounts::default(),
    };
    let result = poll_fn(|cx| session.poll(cx)).await;
    session.entrance.close(&Departure::Moved);
    if let Err(error) = result {
        for id in session.channels.ids() {
            session.evict(id, error.clone());
        }
    }
}

impl Session {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), ClientError>> {
        let now = self.feed.client.shared().runtime.now();
        while let Poll::Ready(event) = self.channels.poll_event(cx) {
            let (id, event) = event?;
            self.handle(id, event);
        }
        self.deliver();
        self.entrance.doorbell.take(&mut self.rings);
        while let Some(id) = self.rings.urgent.pop() {
            self.attend(now, id);
        }
        self.check_opening(now);
        self.check_silence(now);
        self.follow_leaders(cx);
        let _ = self.channels.poll_flush(cx);
        if self.channels.is_empty() {
            return Poll::Ready(Ok(()));
        }
        let checks = [self.opening_check_at, self.silence_check.map(|(at, _)| at)];
        let is_due = self
            .alarm
            .poll_until(checks.into_iter().flatten().min(), cx);
        if !self.entrance.doorbell.park(cx.waker(), None) || is_due {
            cx.waker().wake_by_ref();
        }
        Poll::Pending
    }

    fn handle(&mut self, id: ChannelId, event: Event) {
        let Some(partition) = self.channels.get_mut(id) else {
            if let Event::Frame(frame) = event {
                self.released.add(frame.len());
            }
            return;
        };
        match (event, partition.opening_since) {
            (Event::Frame(frame), None) => match partition.receive(frame, &mut self.counts) {
                Ok(item) => self.items.extend(item),
                Err(error) => self.evict(id, error),
            },
            (Event::ConsumeOpened(opened), Some(_)) => {
                partition.opening_since = None;
                self.items.extend(partition.fetcher.on_opened(opened));
            }
            (Event::Closed(Some(error)), _) => self.evict(id, error),
            (other, _) => self.evict(id, other.unexpected()),
        }
    }

    /// Passes the items on. This precedes every departure, which may lead to further items.
    fn deliver(&mut self) {
        let counts = std::mem::take(&mut self.counts);
        if counts.batches > 0 {
            self.feed.has_frames.store(true, Ordering::Relaxed);
            self.feed.client.shared().counters.add_consumed(counts);
        }
        if !self.items.is_empty() {
            self.feed.push(self.items.drain(..));
        }
    }

    /// Looks at a channel, or at the session itself, for which the doorbell has rung.
    fn attend(&mut self, now: Instant, id: ChannelId) {
        let released = if id == ChannelId::STREAM {
            for fetcher in self.entrance.take_arrivals() {
                self.open(now, fetcher);
            }
            self.released.take()
        } else {
            let Some(partition) = self.channels.get_mut(id) else {
                return;
            };
            if partition.fetcher.wants_to_leave() {
                return self.depart(id, Departure::Moved);
            }
            partition.credit.channel.take()
        };
        if let Some(bytes) = released {
            self.channels.send(id, ChannelRecord::Credit(bytes));
        }
    }

    fn open(&mut self, now: Instant, fetcher: Box<Fetcher>) {
        let route = Route {
            doorbell: Arc::clone(&self.entrance.doorbell),
            channel: self.channels.next_id(),
        };
        let Some(record) = fetcher.enter(route.clone()) else {
            return;
        };
        let id = self.channels.insert(Partition {
            checksum_seed: fetcher.log().checksum_seed(),
            fetcher,
            credit: Arc::new(ChannelCredit {
                channel: Released::new(route, self.channel_window),
                stream: Arc::clone(&self.released),
            }),
            opening_since: Some(now),
        });
        self.channels.send(id, record);
        self.channels
            .send(id, ChannelRecord::Credit(self.channel_window));
        self.opening.push_back(id);
        self.opening_check_at
            .get_or_insert(now + LEADER_CHECK_INTERVAL);
    }

    /// Gives up on channels that have timed out, and checks the leaders of others that are not open.
    fn check_opening(&mut self, now: Instant) {
        if self.opening_check_at.take_if(|at| *at <= now).is_none() {
            return;
        }
        let (mut slow, after) = (
            Vec::new(),
            self.feed.client.shared().options.request_timeout,
        );
        let mut opening = Vec::from(std::mem::take(&mut self.opening));
        opening.sort_unstable();
        opening.dedup();
        for id in opening {
            let Some(since) = self.channels.get_mut(id).and_then(|it| it.opening_since) else {
                continue;
            };
            if now - since >= after {
                let what = "opening a stream";
                self.evict(id, ClientError::TimedOut { what, after });
                continue;
            }
            slow.extend((now - since >= LEADER_CHECK_INTERVAL).then_some(id));
            self.opening.push_back(id);
            self.opening_check_at = Some(now + LEADER_CHECK_INTERVAL);
        }
        self.check_leaders(slow);
    }

    /// If the whole connection is silent, checks for leader changes, and gives up on a follower.
    fn check_silence(&mut self, now: Instant) {
        let previous = match self.silence_check {
            Some((at, _)) if now < at => return,
            check => check.map(|(_, datagrams)| datagrams),
        };
        self.silence_check = None;
        if !self.feed.client.has_other_brokers() {
            return;
        }
        let datagrams = self.channels.datagrams();
        self.silence_check = Some((now + SILENCE_TIMEOUT, datagrams));
        if previous != Some(datagrams) {
            return;
        }
        for id in self.channels.ids() {
            if self
                .channels
                .get_mut(id)
                .is_some_and(|it| !it.fetcher.follows_leader())
            {
                let remote = self.entrance.link.remote();
                self.evict(id, remote.disconnected("the replica stopped responding"));
            }
        }
        self.check_leaders(self.channels.ids());
    }

    fn check_leaders(&mut self, ids: Vec<ChannelId>) {
        if ids.is_empty() || !self.feed.client.has_other_brokers() {
            return;
        }
        if !self.leader_check.is_running() {
            let log = |id: &ChannelId| Some(self.channels.get_mut(*id)?.fetcher.log());
            let logs = ids.iter().filter_map(log).collect();
            self.leader_check.start(&self.feed.client, logs);
            self.checked = ids;
        }
    }

    fn follow_leaders(&mut self, cx: &mut Context<'_>) {
        if !self.leader_check.poll_ended(cx) {
            return;
        }
        for id in std::mem::take(&mut self.checked) {
            let (client, link) = (&self.feed.client, &self.entrance.link);
            if let Some(Partition { fetcher, .. }) = self.channels.get_mut(id)
                && fetcher.follows_leader()
                && !client.leads_to(link, fetcher.log())
            {
                self.evict(
                    id,
                    link.remote()
                        .disconnected("the partition leader has changed"),
                );
            }
        }
    }

    /// Sends a partition away after an error.
    fn evict(&mut self, id: ChannelId, error: ClientError) {
        self.depart(id, Departure::Broken(error));
    }

    fn depart(&mut self, id: ChannelId, departure: Departure) {
        self.deliver();
        if let Some(partition) = self.channels.remove(id) {
            partition.fetcher.depart(departure);
        }
    }
}

impl Partition {
    fn receive(
        &mut self,
        frame: Bytes,
        counts: &mut ConsumeCounts,
    ) -> Result<Option<Numbered>, ClientError> {
        let credit = HeldCredit::new(&self.credit, frame.len());
        let header = FrameHeader::parse(&frame, self.checksum_seed);
        let header = header.map_err(|error| ClientError::Protocol(error.to_string()))?;
        counts.records += u64::from(header.record_count);
        counts.batches += 1;
        counts.bytes += frame.len() as u64;
        Ok(self.fetcher.on_frame(header.next_offset(), frame, credit))
    }
}
