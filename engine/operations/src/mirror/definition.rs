//! What the metadata stores about a mirror.

use std::net::IpAddr;

use millrace_console::mirror::Selection;
use millrace_latency::display::visible;
use millrace_mirror::Pattern;
use millrace_model::{ErrorCode, MirrorStage, MirrorState, TopicId};
use millrace_replication::Rejection;
use millrace_replication::cluster::{ClusterTopic, ConfigChange, MirrorChange};
use millrace_shard::clock;
use millrace_shard::shard::Shard;
use serde::{Deserialize, Serialize};

use super::failure;

const DEFINITION: &str = "definition";

/// Present while the mirror adds no topics and copies no ACLs.
const HALTED: &str = "halted";

/// A cluster's producer IDs start at the time of its first mirror, counted in these steps since
/// 2020. They exceed all IDs of a source, even of one that did the same earlier, and stay below 2^53.
const PRODUCER_IDS_PER_MS: i64 = 1 << 12;
const YEAR_2020_MS: i64 = 1_577_836_800_000;
const LOWEST_FIRST_PRODUCER_ID: i64 = 1 << 46;

/// Maximum topics of one command.
const TOPICS_PER_COMMAND: usize = 1_000;

/// A mirror's definition. This is a stored format.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Definition {
    pub(super) cluster_id: String,
    pub(super) selection: Selection,
    /// The principal and address that a scheduled copy of ACLs must not lock out.
    pub(super) owner: Option<(String, IpAddr)>,
    /// When the last topic of a deleted mirror with the same name was added.
    #[serde(default)]
    earlier_until_ms: i64,
    #[serde(skip)]
    pub(super) is_halted: bool,
}

/// A mirror's topic in this cluster.
pub(super) struct MirrorTopic {
    pub(super) topic: ClusterTopic,
    pub(super) state: MirrorState,
}

impl Definition {
    /// Returns the empty definition of a new mirror.
    pub(super) fn new(shard: &Shard, name: &str) -> Self {
        let cluster = shard.metadata().cluster();
        let earlier = cluster.mirror_topics(name).map(|(_, state)| state.since.0);
        Self {
            earlier_until_ms: earlier.max().unwrap_or(0),
            ..Self::default()
        }
    }

    pub(super) fn load(shard: &Shard, name: &str) -> Result<Self, Rejection> {
        let cluster = shard.metadata().cluster();
        let value = |key| cluster.mirror(name).iter().find(|it| it.name == key);
        let Some(text) = value(DEFINITION) else {
            let message = format!("there is no mirror `{}`", visible(name, 100));
            return Err(Rejection::new(ErrorCode::ResourceNotFound, message));
        };
        let definition: Self =
            serde_json::from_str(&text.value).map_err(|it| failure(it.to_string()))?;
        Ok(Self {
            is_halted: value(HALTED).is_some(),
            ..definition
        })
    }

    /// Returns whether a topic with this mirror's name was promoted by an earlier mirror.
    pub(super) fn is_earlier(&self, state: &MirrorState) -> bool {
        state.stage == MirrorStage::Promoted && state.since.0 <= self.earlier_until_ms
    }

    pub(super) async fn store(&self, shard: &Shard, name: &str) -> Result<(), Rejection> {
        let text = serde_json::to_string(self).expect("the definition has no maps");
        define(shard, name, DEFINITION, Some(text)).await
    }
}

pub(super) async fn set_halted(
    shard: &Shard,
    name: &str,
    is_halted: bool,
) -> Result<(), Rejection> {
    match Definition::load(shard, name)?.is_halted == is_halted {
        true => Ok(()),
        false => define(shard, name, HALTED, is_halted.then(String::new)).await,
    }
}

async fn define(
    shard: &Shard,
    name: &str,
    key: &str,
    value: Option<String>,
) -> Result<(), Rejection> {
    let first = (clock::timestamp().0 - YEAR_2020_MS).saturating_mul(PRODUCER_IDS_PER_MS);
    let change = MirrorChange::Define {
        name: name.to_owned(),
        changes: vec![ConfigChange {
            name: key.to_owned(),
            value,
        }],
        first_producer_id: first.max(LOWEST_FIRST_PRODUCER_ID),
    };
    propose(shard, change).await
}

pub(super) async fn propose(shard: &Shard, change: MirrorChange) -> Result<(), Rejection> {
    shard.controller().propose(change.into()).await.map(drop)
}

/// Returns the mirror's topics that match `filter`, by name.
pub(super) fn topics_of(shard: &Shard, name: &str, filter: Option<&Pattern>) -> Vec<MirrorTopic> {
    let definition = Definition::load(shard, name).unwrap_or_default();
    let cluster = shard.metadata().cluster();
    let topics = cluster.mirror_topics(name);
    let topics = topics.filter(|(_, state)| !definition.is_earlier(state));
    let topics = topics.filter(|(topic, _)| filter.is_none_or(|it| it.matches(&topic.name)));
    let topics = topics.map(|(topic, state)| MirrorTopic {
        topic: topic.clone(),
        state,
    });
    topics.collect()
}

/// Moves the topics that are in the stage `from`, or in any that allows it, to the stage `to`.
pub(super) async fn set_stage(
    shard: &Shard,
    topics: &[MirrorTopic],
    from: Option<MirrorStage>,
    to: MirrorStage,
) -> Result<(), Rejection> {
    let moves = |it: &&MirrorTopic| {
        it.state.stage.precedes(to) && from.is_none_or(|from| from == it.state.stage)
    };
    let ids: Vec<TopicId> = topics.iter().filter(moves).map(|it| it.topic.id).collect();
    for topics in ids.chunks(TOPICS_PER_COMMAND).map(<[_]>::to_vec) {
        let cause = String::new();
        propose(
            shard,
            MirrorChange::SetStage {
                topics,
                from,
                to,
                cause,
            },
        )
        .await?;
    }
    Ok(())
}

pub(super) fn pattern(text: &str) -> Result<Pattern, Rejection> {
    Pattern::parse(text)
        .map_err(|reason| Rejection::new(ErrorCode::InvalidRegularExpression, reason))
}
