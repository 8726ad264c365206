//! Sample messages and records for streams of channels.

use bytes::Bytes;
use millrace_model::{ErrorCode, Offset, Timestamp};
use millrace_wire::{
    Ack, Acks, ChannelId, ChannelRecord, ChannelsOpened, ConsumeChannelsOpen, ConsumeOpen,
    ConsumeOpened, OffsetSpec, ProduceChannelsOpen, ProduceOpened, StreamKind, WireError, encode,
};

pub(super) fn opening_messages() -> Vec<(String, Bytes)> {
    let (produce, consume) = (StreamKind::ProduceChannels, StreamKind::ConsumeChannels);
    let produce_open = |acks, id: Option<&str>| ProduceChannelsOpen {
        acks,
        transactional_id: id.map(str::to_owned),
    };
    let transactional = produce_open(Acks::All, Some("billing-1"));
    let consume_open = ConsumeChannelsOpen {
        reads_uncommitted: true,
    };
    let samples = [
        (
            "produce_channels_open",
            encode(produce, &produce_open(Acks::Leader, None)),
        ),
        (
            "produce_channels_open.transactional",
            encode(produce, &transactional),
        ),
        ("produce_channels_opened", encode(produce, &ChannelsOpened)),
        ("consume_channels_open", encode(consume, &consume_open)),
        ("consume_channels_opened", encode(consume, &ChannelsOpened)),
    ];
    samples
        .map(|(name, bytes)| (name.to_owned(), bytes.unwrap()))
        .into()
}

pub(crate) fn channel_records() -> Vec<(&'static str, ChannelId, ChannelRecord)> {
    let log = super::log();
    let consume = |from, from_replica| ChannelRecord::OpenConsume {
        open: ConsumeOpen { log, from },
        from_replica,
    };
    let closed = |code: ErrorCode, message: &str| {
        ChannelRecord::Closed(WireError {
            code: code as i16,
            message: message.to_owned(),
        })
    };
    let produce_opened = ProduceOpened {
        max_message_bytes: 1 << 20,
        on_owning_shard: true,
    };
    let consume_opened = ConsumeOpened {
        start: Offset(17),
        log_start: Offset(3),
        high_watermark: Offset(99),
        on_owning_shard: false,
    };
    let ack = Ack::appended(Offset(0x0102), Timestamp(0x0304), Offset(0x05));
    let time = OffsetSpec::Timestamp(Timestamp(1_700_000_000_000));
    let of_channel = [
        ("open_produce", ChannelRecord::OpenProduce(log)),
        (
            "open_consume.earliest",
            consume(OffsetSpec::Earliest, false),
        ),
        ("open_consume.latest", consume(OffsetSpec::Latest, false)),
        (
            "open_consume.replica_at",
            consume(OffsetSpec::At(Offset(17)), true),
        ),
        ("open_consume.timestamp", consume(time, false)),
        ("close", ChannelRecord::Close),
        ("credit", ChannelRecord::Credit(1 << 16)),
        ("frames", ChannelRecord::Frames(144)),
        (
            "produce_opened",
            ChannelRecord::ProduceOpened(produce_opened),
        ),
        (
            "consume_opened",
            ChannelRecord::ConsumeOpened(consume_opened),
        ),
        ("ack", ChannelRecord::Ack(ack)),
        ("closed", closed(ErrorCode::None, "")),
        (
            "closed.error",
            closed(ErrorCode::UnknownTopicOrPartition, "no such topic"),
        ),
    ];
    let of_stream = [
        ("stream.credit", ChannelRecord::Credit(1 << 20)),
        (
            "stream.closed",
            closed(ErrorCode::InvalidRequest, "expected 20"),
        ),
    ];
    let of_channel = of_channel.map(|(name, record)| (name, ChannelId(5), record));
    let of_stream = of_stream.map(|(name, record)| (name, ChannelId::STREAM, record));
    of_channel.into_iter().chain(of_stream).collect()
}

pub(crate) fn encoded_channel_records() -> Vec<(String, Vec<u8>)> {
    let encoded = |(name, channel, record): (&str, ChannelId, ChannelRecord)| {
        let mut bytes = bytes::BytesMut::new();
        record.put(channel, &mut bytes);
        (format!("channel.{name}"), bytes.to_vec())
    };
    channel_records().into_iter().map(encoded).collect()
}
