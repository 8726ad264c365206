//! The Kafka protocol codec. It encodes and decodes the requests and responses of every API and
//! version that Millrace serves, for both brokers and clients.
//!
//! This crate is pure: it does no I/O, never awaits and reads no clock. It knows the layout of
//! messages but not their meaning, and treats record batches as opaque bytes.
//!
//! # Layout
//! The messages are tables in `messages/`, with the field names and order of Kafka's schemas:
//!
//! ```text
//! FetchTopic {
//!     topic: String [4..=12, else omitted],
//!     topic_id: TopicId [13.., else omitted],
//!     partitions: Vec<FetchPartition>,
//! }
//! ```
//!
//! Each field has a name, a type, its versions in brackets (all served versions if there are no
//! brackets) and a default. The brackets also serve as the field's documentation.
//!
//! `table.rs` describes the bracket syntax and generates the structures and their codecs.
//! `field.rs` encodes the field types, `reader.rs` and `writer.rs` the primitives, and `frame.rs`
//! the headers. `api.rs` lists the APIs and their versions.
//!
//! # Guarantees
//! - **Lengths are validated before use.** A count or length never exceeds the remaining bytes or
//!   its limit, and a message uses at most [`BASE_MEMORY_BUDGET`] plus [`MAX_MEMORY_PER_BYTE`] times its
//!   frame length. The code that reads the socket must limit the frame length itself.
//! - **Records are not copied.** Decoded records refer to the frame, and an encoded frame refers to
//!   the given [`RecordSet`].
//! - **Values are never dropped silently.** A value that a version cannot represent causes an
//!   [`EncodeError`], unless the schema allows the field to be omitted.
//! - **Secrets are not printed.** Credentials are formatted as `[hidden]`.
//! - **Records in a response are never null**, because some clients treat that as a corrupt frame.

mod api;
mod client;
mod consumer_protocol;
mod field;
mod frame;
pub mod fuzz;
mod messages;
mod reader;
mod record_set;
mod sample;
mod secret_bytes;
mod table;
mod writer;

pub use api::{ApiKey, ApiVersionRange, Request, Response, SERVED};
pub use client::{Call, Versions};
pub use consumer_protocol::{
    CONSUMER_PROTOCOL_MAX_VERSION, CONSUMER_PROTOCOL_TYPE, ConsumerProtocolAssignment,
    ConsumerProtocolSubscription, ConsumerProtocolTopicPartition,
};
pub use frame::{
    RequestError, RequestHeader, correlation_id, decode_request, decode_response, encode_request,
    encode_request_contiguous, encode_response, encode_response_contiguous, encode_response_in,
};
pub use messages::*;
pub use reader::{
    BASE_MEMORY_BUDGET, DecodeError, Fault, MAX_ARRAY_LEN, MAX_MEMORY_PER_BYTE, MAX_STRING_LEN,
    MAX_TAGGED_FIELDS,
};
pub use record_set::RecordSet;
pub use secret_bytes::SecretBytes;
pub use writer::{EncodeError, FRAME_LEN_LEN, MAX_COPIED_LEN};
