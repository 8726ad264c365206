//! Consumers as a
//! [`futures::Stream`](https://docs.rs/futures/latest/futures/stream/trait.Stream.html).

use std::pin::Pin;

use futures_lite::{Stream, stream};

use super::{Consumer, ConsumerRecord};
use crate::{ClientError, GroupConsumer, GroupRecord};

/// A stream of records. An error affects only one partition; the stream ends when all partitions
/// have failed.
pub type RecordStream<'a, R> = Pin<Box<dyn Stream<Item = Result<R, ClientError>> + Send + 'a>>;

impl Consumer {
    /// Returns a stream of the results of [`Consumer::next`]. Dropping the stream loses no record.
    pub fn stream(&mut self) -> RecordStream<'_, ConsumerRecord> {
        Box::pin(stream::unfold(self, |consumer| async move {
            let next = consumer.next().await;
            (!is_terminal(&next)).then_some((next, consumer))
        }))
    }

    /// Like [`Consumer::stream`], but takes ownership of the consumer. To read several topics,
    /// merge their streams, for example with `futures::stream::select_all`.
    #[must_use]
    pub fn into_stream(self) -> RecordStream<'static, ConsumerRecord> {
        Box::pin(stream::unfold(self, |mut consumer| async move {
            let next = consumer.next().await;
            (!is_terminal(&next)).then_some((next, consumer))
        }))
    }
}

/// Returns whether this result ends the stream.
fn is_terminal<R>(next: &Result<R, ClientError>) -> bool {
    matches!(next, Err(ClientError::Closed))
}

impl GroupConsumer {
    /// Returns a stream of the results of [`GroupConsumer::next`]. Requesting a record marks the
    /// earlier ones as processed. Dropping the stream loses no record.
    pub fn stream(&mut self) -> RecordStream<'_, GroupRecord> {
        Box::pin(stream::unfold(self, |consumer| async move {
            let next = consumer.next().await;
            (!is_terminal(&next)).then_some((next, consumer))
        }))
    }
}
