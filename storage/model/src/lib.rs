//! Millrace's core types: identifiers, offsets, epochs, error codes and the frame. The frame is the
//! unit of data, and has the same bytes in a producer's stream, in memory, on disk and in a
//! consumer's stream.
//!
//! This crate is pure: it does no I/O, never awaits and reads no clock.

pub mod batch;
mod cleanup;
mod cluster_ids;
mod companion;
pub mod coordinator;
pub mod delay_headers;
mod epochs;
mod error_code;
mod frame;
pub mod fuzz;
mod gap;
mod ids;
mod key_hash;
mod now;
mod planted;
mod secret;
mod settings;
mod shared_map;
pub mod sort;
pub mod spelling;
pub mod text;
mod tier_state;
mod topic_name;
mod topics_image;
mod transaction_flow;

pub use batch::{
    BatchBuilder, BatchError, BatchHeader, BatchSpec, Compression, Decompressor, Header,
    ProducerStamp, Record, RecordBatch, TimestampType, TransactionMarker, TransactionResult,
};
pub use cleanup::{CleanupPolicy, DirtyRatio, NotARatio};
pub use cluster_ids::{
    BrokerEpoch, ClusterId, DirectoryId, IdentityError, IncarnationId, PartitionEpoch,
};
pub use companion::{Companion, Companions};
pub use coordinator::coordinator_partition;
pub use epochs::{EpochStart, LeaderEpochs};
pub use error_code::ErrorCode;
pub use frame::{
    ArchivedFrameHeader, ArchivedWriteHeader, EMPTY_FRAME_LEN, EmptyFrame, FRAME_ALIGN,
    FRAME_HEADER_LEN, Frame, FrameError, FrameFilter, FrameHeader, MARKER_FRAME_LEN, MAX_BATCH_LEN,
    MAX_FRAME_LEN, ProduceError, ProduceLimits, ProducedFrame, SHORT_BATCH_LEN, Transactions,
    WriteHeader, encode_frame, frame_for_batch, frame_len_for,
};
pub use gap::{Gap, GapCause};
pub use ids::{
    BrokerId, CoordinatorEpoch, LeaderEpoch, LogId, Offset, PartitionId, ProducerEpoch, ProducerId,
    Sequence, ShardCount, ShardId, Timestamp, TopicId, TopicIdError,
};
pub use key_hash::{murmur2, partition_of_key};
pub use now::Now;
pub use secret::Secret;
pub use settings::{
    CompressionLevels, CompressionType, MIN_SEGMENT_BYTES, MIRROR_STATE, MIRRORED_SETTINGS,
    MirrorStage, MirrorState, Quantity, SettingDefinition, SettingError, TIERING_ACTIVATED,
    TIERING_ENABLE, TIERING_SOURCE, TOPIC_SETTINGS, ThrottledReplicas, TopicSettings, ValidValues,
};
pub use shared_map::SharedMap;
pub use tier_state::TierState;
pub use topic_name::{
    GROUP_OFFSETS_TOPIC, MAX_TOPIC_NAME_LEN, TRANSACTION_STATE_TOPIC, TopicName, TopicNameError,
    is_internal_topic,
};
pub use topics_image::{TopicImage, TopicsImage};
pub use transaction_flow::TransactionFlow;
