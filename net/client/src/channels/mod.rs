//! The partitions that a producer or consumer has on one broker shard, each on a *channel* of one
//! stream.
//!
//! A *session* is the task that serves them. A partition is a *member* of one session at a time, and
//! has no task of its own unless it is looking for its leader.
//!
//! **Invariant:** a channel number is used again only after the broker has closed that channel.

mod doorbell;
mod separate_streams;
mod sessions;
mod shared_stream;

use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use millrace_model::ErrorCode;
use millrace_wire::{
    Ack, ChannelId, ChannelRecord, ConsumeChannelsOpen, ConsumeOpened, ProduceChannelsOpen,
};
use slab::Slab;

pub(crate) use self::doorbell::{Doorbell, Rings, Route};
use self::separate_streams::SeparateStreams;
pub(crate) use self::sessions::{Departure, Entrance, LeaderCheck, Member, Sessions};
use self::shared_stream::SharedStream;
use crate::ClientError;
use crate::link::Link;

/// The kind of a stream's channels.
#[derive(Clone, Debug)]
pub(crate) enum Purpose {
    Produce(ProduceChannelsOpen),
    Consume(ConsumeChannelsOpen),
}

/// What the broker has sent on a channel.
#[derive(Debug)]
pub(crate) enum Event {
    ProduceOpened,
    ConsumeOpened(ConsumeOpened),
    Credit(u32),
    Ack(Ack),
    /// One frame. Only its length has been validated.
    Frame(Bytes),
    /// The channel has ended, without an error if the client has closed it.
    Closed(Option<ClientError>),
}

/// A stream and its members, by channel.
#[derive(Debug)]
pub(crate) struct Channels<M> {
    transport: Transport,
    connection: quinn::Connection,
    slots: Slab<Slot<M>>,
    members: usize,
}

#[derive(Debug)]
struct Slot<M> {
    /// `None` if the member has left, and the broker has yet to close the channel.
    member: Option<M>,
    is_open: bool,
}

#[derive(Debug)]
enum Transport {
    Shared(SharedStream),
    /// For a broker of a release that has no channels.
    Separate(SeparateStreams),
}

impl<M> Channels<M> {
    pub(crate) async fn open(link: &Arc<Link>, purpose: Purpose) -> Result<Self, ClientError> {
        let connection = link.connection().await?;
        let transport = match SharedStream::open(link, &connection, &purpose).await {
            Ok(stream) => Transport::Shared(stream),
            Err(ClientError::Broker {
                code: ErrorCode::InvalidRequest,
                ..
            }) => Transport::Separate(SeparateStreams::new(link, purpose)),
            Err(error) => return Err(error),
        };
        Ok(Self {
            transport,
            connection,
            slots: Slab::new(),
            members: 0,
        })
    }

    /// Returns the number that the next member gets.
    pub(crate) fn next_id(&self) -> ChannelId {
        ChannelId(self.slots.vacant_key() as u32)
    }

    /// Assigns a channel number to a member. The channel is not opened yet.
    pub(crate) fn insert(&mut self, member: M) -> ChannelId {
        self.members += 1;
        let (member, is_open) = (Some(member), false);
        ChannelId(self.slots.insert(Slot { member, is_open }) as u32)
    }

    pub(crate) fn get_mut(&mut self, id: ChannelId) -> Option<&mut M> {
        self.slots.get_mut(id.0 as usize)?.member.as_mut()
    }

    /// Removes a member, and closes its channel.
    pub(crate) fn remove(&mut self, id: ChannelId) -> Option<M> {
        let slot = self.slots.get_mut(id.0 as usize)?;
        let member = slot.member.take()?;
        self.members -= 1;
        match slot.is_open {
            true => self.send(id, ChannelRecord::Close),
            false => drop(self.slots.remove(id.0 as usize)),
        }
        Some(member)
    }

    pub(crate) fn ids(&self) -> Vec<ChannelId> {
        let slots = self.slots.iter().filter(|(_, it)| it.member.is_some());
        slots.map(|(index, _)| ChannelId(index as u32)).collect()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.members == 0
    }

    /// Queues a record for the next [`Self::poll_flush`].
    pub(crate) fn send(&mut self, id: ChannelId, record: ChannelRecord) {
        if let ChannelRecord::OpenProduce(_) | ChannelRecord::OpenConsume { .. } = record {
            self.slots[id.0 as usize].is_open = true;
        }
        match &mut self.transport {
            Transport::Shared(stream) => stream.outbox.push(id, &record),
            Transport::Separate(streams) => streams.send(id, record),
        }
    }

    pub(crate) fn send_frame(&mut self, id: ChannelId, frame: Bytes) {
        match &mut self.transport {
            Transport::Shared(stream) => stream.outbox.push_frames(id, frame, |it| it),
            Transport::Separate(streams) => streams.send_frame(id, frame),
        }
    }

    /// Returns `Ready` once the connection has accepted everything that was queued.
    pub(crate) fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        match &mut self.transport {
            Transport::Shared(stream) => stream.poll_flush(cx),
            Transport::Separate(_) => Poll::Ready(()),
        }
    }

    /// Returns the next event, which may belong to a member that has left. An error ends all
    /// channels.
    pub(crate) fn poll_event(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(ChannelId, Event), ClientError>> {
        let (id, event) = ready!(match &mut self.transport {
            Transport::Shared(stream) => stream.poll_event(cx),
            Transport::Separate(streams) => streams.poll_event(cx).map(Ok),
        })?;
        let Some(slot) = self.slots.get_mut(id.0 as usize).filter(|it| it.is_open) else {
            let message = format!("received a record for channel {}, which is not open", id.0);
            return Poll::Ready(Err(ClientError::Protocol(message)));
        };
        if let Event::Closed(_) = event {
            slot.is_open = false;
            if slot.member.is_none() {
                self.slots.remove(id.0 as usize);
            }
        }
        Poll::Ready(Ok((id, event)))
    }

    /// Returns the number of datagrams received on the whole connection, as a liveness signal.
    pub(crate) fn datagrams(&self) -> u64 {
        self.connection.stats().udp_rx.datagrams
    }
}

impl Event {
    /// Returns the error for an event that does not fit the channel's kind or state.
    pub(crate) fn unexpected(&self) -> ClientError {
        let name = match self {
            Self::ProduceOpened => "ProduceOpened",
            Self::ConsumeOpened(_) => "ConsumeOpened",
            Self::Credit(_) => "Credit",
            Self::Ack(_) => "Ack",
            Self::Frame(_) => "Frames",
            Self::Closed(_) => "Closed",
        };
        ClientError::Protocol(format!("received an unexpected {name} record"))
    }
}
