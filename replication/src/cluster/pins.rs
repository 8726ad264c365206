//! Pinned topics, whose replicas an operator has assigned and the balancer leaves in place.
//!
//! A pin is a setting of a broker resource whose name is not a broker ID. Clients cannot address
//! it, and earlier releases store it without reading it. The first byte of the topic ID selects the
//! resource, so pins take at most 256 of the [`super::MAX_NAMED_OWNERS`].

use millrace_model::TopicId;

use super::{Cluster, Command, ConfigChange, NamedKind, NamedOwner};

const PREFIX: &str = "pins-";

impl NamedOwner {
    /// Returns whether this resource holds pins instead of settings.
    #[must_use]
    pub fn holds_pins(&self) -> bool {
        self.kind == NamedKind::Broker && self.name.starts_with(PREFIX)
    }

    fn for_pin(topic: TopicId) -> Self {
        Self {
            kind: NamedKind::Broker,
            name: format!("{PREFIX}{:02x}", topic.0[0]),
        }
    }
}

impl Command {
    /// Returns the command that pins or unpins a topic. It requires [`super::NAMED_SETTINGS`].
    #[must_use]
    pub fn pin(topic: TopicId, is_pinned: bool) -> Self {
        Self::AlterNamedConfigs {
            owner: NamedOwner::for_pin(topic),
            changes: vec![ConfigChange {
                name: topic.to_string(),
                value: is_pinned.then(String::new),
            }],
        }
    }
}

impl Cluster {
    /// Returns whether a topic is pinned.
    #[must_use]
    pub fn is_pinned(&self, topic: TopicId) -> bool {
        let (pins, name) = (
            self.named_configs(&NamedOwner::for_pin(topic)),
            topic.to_string(),
        );
        pins.iter().any(|pin| pin.name == name)
    }

    /// Returns the pinned topics, including deleted ones whose pins have not been removed yet.
    pub fn pins(&self) -> impl Iterator<Item = TopicId> {
        let owners = self.named_owners().filter(|it| it.holds_pins());
        owners
            .flat_map(|it| self.named_configs(it))
            .filter_map(|pin| pin.name.parse().ok())
    }
}
