//! The JSON form of the times of [`Stage::PRODUCE`](crate::Stage::PRODUCE).
//!
//! Earlier releases expect six values that start with `receive` and add up to the total. The first
//! value therefore includes `socket`, which is also stated in a field of its own.

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

#[derive(Serialize, Deserialize)]
struct StageList {
    #[serde(default)]
    socket_us: f64,
    stages_us: Vec<f64>,
}

pub(crate) fn serialize<S: Serializer>(stages: &[f64], serializer: S) -> Result<S::Ok, S::Error> {
    let (&socket_us, rest) = stages.split_first().unwrap_or((&0.0, &[]));
    let mut stages_us = rest.to_vec();
    if let Some(receive) = stages_us.first_mut() {
        *receive += socket_us;
    }
    StageList {
        socket_us,
        stages_us,
    }
    .serialize(serializer)
}

pub(crate) fn deserialize<'de, D: Deserializer<'de>, T: TryFrom<Vec<f64>>>(
    deserializer: D,
) -> Result<T, D::Error> {
    let StageList {
        socket_us,
        mut stages_us,
    } = StageList::deserialize(deserializer)?;
    if let Some(receive) = stages_us.first_mut() {
        *receive = (*receive - socket_us).max(0.0);
        stages_us.insert(0, socket_us);
    }
    T::try_from(stages_us).map_err(|_| D::Error::custom("wrong number of stages"))
}
