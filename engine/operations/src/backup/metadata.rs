//! The snapshot of topics, dynamic settings, users, ACLs and quotas.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use millrace_model::is_internal_topic;
use millrace_replication::Rejection;
use millrace_replication::cluster::{
    Acl, Cluster, Command, ConfigChange, CredentialChange, NamedKind, QuotaChange,
};
use millrace_replication::quorum::Index;
use millrace_services::ShardServices;
use millrace_services::tiering::descriptor::{
    Descriptor, Revision, SettingValues, TopicRecord, TopicState, retention_defaults,
};
use millrace_services::tiering::document::{self, Document, StoreError};
use millrace_shard::clock;
use millrace_shard::shard::Shard;
use millrace_shard::shard::pace::offload;
use serde::{Deserialize, Serialize};

use super::{
    RESTORE_TIMEOUT, digest, invalid, is_responsible, retry, snapshot_generation, try_all,
};

/// ACLs per command, which keeps the longest ones within the command size limit.
const ACLS_PER_COMMAND: usize = 200;

/// The contents of `cluster/<generation>/metadata`.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct MetadataSnapshot {
    pub(super) revision: Revision,
    pub(super) written_ms: Option<i64>,
    /// The existing and the deleted topics, by ID.
    pub(super) topics: BTreeMap<String, TopicRecord>,
    /// Metadata commands in base64 that recreate the settings, users, ACLs and quotas.
    commands: Vec<String>,
}

impl Document for MetadataSnapshot {
    fn items(&self) -> usize {
        self.topics.len() + self.commands.len()
    }
}

impl MetadataSnapshot {
    pub(super) fn key(generation: u64) -> String {
        format!("{}/metadata", millrace_tier::keys::cluster(generation))
    }

    /// Takes a snapshot of the current metadata.
    pub(super) async fn take(shard: &Shard) -> Self {
        let cluster = shard.metadata().cluster().clone();
        let (defaults, now) = (
            retention_defaults(&shard.metadata().defaults()),
            clock::timestamp(),
        );
        let items = cluster.topics().len()
            + cluster.acls().len()
            + cluster.users().len()
            + cluster.quotas().len();
        offload(items, move || Self {
            revision: Revision {
                generation: 0,
                index: cluster.applied().0,
            },
            written_ms: Some(now.0),
            topics: topics_of(&cluster, &defaults),
            commands: commands_of(&cluster)
                .iter()
                .map(|it| BASE64_STANDARD.encode(it.to_bytes()))
                .collect(),
        })
        .await
    }

    /// Stores the snapshot and the descriptors of changed topics, unless the store's are newer.
    pub(super) async fn write(mut self, shard: &Shard, generation: u64) -> Result<(), Rejection> {
        let (bucket, key) = (&*shard.tiering().require_bucket()?, Self::key(generation));
        self.revision.generation = generation;
        let stored: Option<Self> = document::read(bucket, &key).await?;
        let stored = stored.unwrap_or_default().topics;
        let changed = self.topics.iter().filter(|(id, topic)| {
            topic.state == TopicState::Live && topic.was_tiered() && stored.get(*id) != Some(*topic)
        });
        let revision = self.revision;
        let descriptor_writes = try_all(changed.filter_map(|(id, topic)| {
            let (id, descriptor) = (
                id.parse().ok()?,
                Descriptor {
                    generation,
                    revision,
                    topic: topic.clone(),
                },
            );
            Some(async move {
                match retry(RESTORE_TIMEOUT, || descriptor.write(bucket, id)).await {
                    // The topic's uploads report this. It must not stop the snapshots of all others.
                    Err(StoreError::Rejected(_)) => Ok(()),
                    result => result,
                }
            })
        }));
        descriptor_writes.await?;
        let is_outdated = |it: &Self| it.revision <= revision && it.contents() != self.contents();
        document::update(bucket, &key, |stored| {
            Ok(stored.is_none_or(is_outdated).then(|| self.clone()))
        })
        .await?;
        Ok(())
    }

    /// Decodes the commands, and rejects any of a kind that snapshots do not contain.
    pub(super) fn commands(&self) -> Result<Vec<Command>, Rejection> {
        let decode =
            |text: &String| match Command::from_bytes(&BASE64_STANDARD.decode(text).ok()?).ok()? {
                command @ (Command::AlterNamedConfigs { .. }
                | Command::AlterUser { .. }
                | Command::AlterAcls { .. }
                | Command::AlterQuotas { .. }) => Some(command),
                _ => None,
            };
        let commands: Option<_> = self.commands.iter().map(decode).collect();
        commands.ok_or_else(|| invalid("the metadata snapshot needs a later version of Millrace"))
    }

    fn contents(&self) -> (&BTreeMap<String, TopicRecord>, &[String]) {
        (&self.topics, &self.commands)
    }
}

/// Remembers the last snapshot, so that an unchanged cluster causes no request.
#[derive(Default)]
pub(super) struct MetadataWriter {
    inputs: Option<(Index, SettingValues)>,
    digest: Option<u64>,
}

impl MetadataWriter {
    pub(super) async fn write_if_changed(&mut self, shard: &Shard) -> Result<(), Rejection> {
        if !is_responsible(shard) {
            *self = Self::default();
            return Ok(());
        }
        let inputs = Some((
            shard.metadata().cluster().applied(),
            retention_defaults(&shard.metadata().defaults()),
        ));
        if inputs == self.inputs {
            return Ok(());
        }
        let snapshot = MetadataSnapshot::take(shard).await;
        let (digest, snapshot) = offload(snapshot.items(), move || {
            (Some(digest(&snapshot.contents())), snapshot)
        })
        .await;
        // After a failure, the store may have either snapshot.
        self.inputs = None;
        if digest != self.digest.take() {
            snapshot
                .write(shard, snapshot_generation(shard).await?)
                .await?;
        }
        *self = Self { inputs, digest };
        Ok(())
    }
}

fn topics_of(cluster: &Cluster, defaults: &SettingValues) -> BTreeMap<String, TopicRecord> {
    let live = cluster.topics().filter(|it| !is_internal_topic(&it.name));
    let live = live.map(|it| {
        (
            it.id.to_string(),
            TopicRecord::describe_existing(it, defaults.clone()),
        )
    });
    let deleted = cluster.deleted_topics().map(|it| {
        (
            it.id.to_string(),
            TopicRecord::describe_deleted(it, defaults.clone()),
        )
    });
    live.chain(deleted).collect()
}

/// Omits the settings of individual brokers, which a restored cluster does not have.
fn commands_of(cluster: &Cluster) -> Vec<Command> {
    let owners = cluster
        .named_owners()
        .filter(|it| it.kind != NamedKind::Broker || it.name.is_empty());
    let settings = owners.map(|owner| {
        let changes = cluster.named_configs(owner).iter();
        let changes = changes.map(|it| ConfigChange {
            name: it.name.clone(),
            value: Some(it.value.clone()),
        });
        Command::AlterNamedConfigs {
            owner: owner.clone(),
            changes: changes.collect(),
        }
    });
    let acls = Vec::from_iter(cluster.acls().map(|it| Acl::clone(it)));
    let acls = acls.chunks(ACLS_PER_COMMAND).map(|add| Command::AlterAcls {
        remove: Vec::new(),
        add: add.to_vec(),
    });
    let users = cluster.users().map(|(name, credentials)| {
        let changes = credentials.iter().map(|it| CredentialChange {
            mechanism: it.mechanism,
            credential: Some(it.credential.clone()),
        });
        Command::AlterUser {
            name: name.to_owned(),
            changes: changes.collect(),
        }
    });
    let quotas = cluster.quotas().map(|(entity, values)| {
        let changes = values.iter().map(|it| QuotaChange {
            key: it.key.clone(),
            amount: Some(it.amount),
        });
        Command::AlterQuotas {
            entity: entity.clone(),
            changes: changes.collect(),
        }
    });
    settings.chain(acls).chain(users).chain(quotas).collect()
}
