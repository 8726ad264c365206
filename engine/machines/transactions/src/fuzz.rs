//! Fuzz bodies. Any input may be rejected, but none may panic, and accepted input must survive a
//! round trip. The fuzz targets call these functions, and a short run of each is a test.

use millrace_model::{BrokerId, ErrorCode, LeaderEpoch, ProducerId, Timestamp};

use crate::{
    Coordinator, Effect, Input, Leader, Marker, TransactionRecord, TransactionSettings,
    TransactionVersion,
};

/// Enough effects for a transaction to end and its id to expire. An id last updated in the far
/// future never expires.
const MAX_EFFECTS: usize = 1_000;

/// Treats the bytes as a log record: the key's length, the key and the value.
///
/// # Panics
/// If an accepted record changes when it is encoded and decoded again.
pub fn record(data: &[u8]) {
    let Some((key, value)) = split(data) else {
        return;
    };
    if let Ok(record) = TransactionRecord::decode(key, Some(value)) {
        let round_tripped = record.encode(TransactionVersion::Tv2);
        let round_tripped =
            TransactionRecord::decode(&round_tripped.key, round_tripped.value.as_deref());
        assert_eq!(round_tripped.as_ref(), Ok(&record));
    }
}

/// Replays the bytes as a record and runs the coordinator through the resulting effects. It must
/// cope with any state in its log.
///
/// # Panics
/// If the coordinator panics.
pub fn log(data: &[u8]) {
    let Some((key, value)) = split(data) else {
        return;
    };
    let mut coordinator = Coordinator::new(TransactionSettings::default(), LeaderEpoch(1));
    if coordinator.replay(key, Some(value)).is_err() {
        return;
    }
    let leaders = |_: &str, _: u32| Leader::At(BrokerId(1));
    let mut effects = Vec::new();
    let mut now = Timestamp(0);
    coordinator.loaded(now, &leaders, &mut effects);
    for _ in 0..MAX_EFFECTS {
        let Some(effect) = effects.pop() else {
            return;
        };
        let inputs = match effect {
            Effect::Append { write, .. } => vec![Input::Written(write)],
            Effect::AllocateProducerIds => {
                let (first, count) = (ProducerId(7), 9);
                vec![Input::ProducerIds { first, count }]
            }
            Effect::SendMarkers { markers, .. } => markers.iter().map(marker_success).collect(),
            Effect::WakeAt(at) => {
                now = now.max(at);
                vec![Input::Tick]
            }
            Effect::Respond { .. } | Effect::Abandoned { .. } | Effect::IdLimitReached { .. } => {
                Vec::new()
            }
        };
        for input in inputs {
            coordinator.handle(now, &leaders, input, &mut effects);
        }
    }
}

fn marker_success(marker: &Marker) -> Input {
    let codes = marker.partitions.iter().map(|_| ErrorCode::None);
    Input::MarkerResponse {
        marker: marker.id,
        codes: codes.collect(),
    }
}

fn split(data: &[u8]) -> Option<(&[u8], &[u8])> {
    let (len, rest) = data.split_first()?;
    rest.split_at_checked(usize::from(*len))
}
