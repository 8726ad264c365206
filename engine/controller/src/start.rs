//! Opens the controller.
//!
//! A standalone broker elects itself, registers and is ready to serve after two durable writes, or
//! three on its first start. A member of a larger cluster only recovers its state, and joins once
//! the controller runs.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use millrace_model::{BrokerEpoch, BrokerId, ErrorCode, LeaderEpoch, Timestamp};
use millrace_replication::Rejection;
use millrace_replication::cluster::{Cluster, Command, FOUNDING_LEVEL, PeerAddress};
use millrace_replication::quorum::{Entry, Index, Payload, Quorum, Recovered, Write, WriteId};
use millrace_storage::disk::Disk;

use super::client::ControllerClient;
use super::core::Core;
use super::environment::Time;
use super::leader_discovery::peer_address;
use super::listeners::QUIC_LISTENER;
use super::metadata_log::{
    DiskMetadataLog, MetadataLog, MetadataLogError, QUORUM_DIR, RecoveredMetadata,
};
use super::rollback::running_voters;
use super::run::Controller;
use super::state::foundings::FoundingIds;
use super::stored::replay;
use super::{ControllerError, ControllerIdentity};

/// Maximum number of registration attempts of a standalone broker. One is enough unless another
/// process has used its broker ID.
const MAX_REGISTRATION_ATTEMPTS: usize = 3;

impl<D: Disk, T: Time> Controller<DiskMetadataLog<D>, T> {
    /// Opens the metadata log in `metadata`, a subdirectory of the data directory. `epoch`
    /// identifies this run of the broker on the data directory.
    ///
    /// # Errors
    /// The same as for [`Controller::open`].
    pub async fn open_on_disk(
        disk: D,
        metadata: &Path,
        epoch: LeaderEpoch,
        clock: fn() -> Timestamp,
        identity: ControllerIdentity,
        time: T,
    ) -> Result<Self, ControllerError> {
        let directory = metadata.join(QUORUM_DIR);
        // Checked before anything is created, so that the folder can be moved back.
        if identity.has_logs
            && identity.is_sole_founder()
            && disk.list(metadata).await.is_err_and(|it| it.is_not_found())
        {
            return Err(ControllerError::Missing);
        }
        let open = || DiskMetadataLog::open(disk.clone(), directory.clone(), epoch, clock);
        let (metadata_log, recovered) = match open().await {
            Err(error)
                if error.is_corruption() && identity.has_logs && !identity.is_sole_founder() =>
            {
                let quarantine_dir = metadata.join(format!("{QUORUM_DIR}.damaged-{epoch}"));
                tracing::error!(?error, kept = %quarantine_dir.display(), "the metadata log is damaged");
                disk.rename(&directory, &quarantine_dir)
                    .await
                    .map_err(MetadataLogError::from)?;
                open().await?
            }
            opened => opened?,
        };
        if recovered == RecoveredMetadata::default() {
            reject_unreleased(&disk, metadata).await?;
        }
        Self::open(metadata_log, recovered, identity, time).await
    }
}

impl<J: MetadataLog, T: Time> Controller<J, T> {
    /// Opens the controller. A standalone broker also founds the cluster if necessary, becomes the
    /// leader, registers and unfences itself, so that the image is ready to serve on return.
    ///
    /// # Errors
    /// The metadata log fails, is damaged, or belongs to another quorum or cluster.
    pub async fn open(
        mut metadata_log: J,
        recovered: RecoveredMetadata,
        identity: ControllerIdentity,
        time: T,
    ) -> Result<Self, ControllerError> {
        let now = time.now();
        let is_new = recovered == RecoveredMetadata::default();
        let recovered = match is_new {
            true => bootstrap(&mut metadata_log, &identity).await?,
            false => recovered,
        };
        let cluster = match recovered.snapshot.meta.index {
            Index::ZERO => Cluster::default(),
            _ => Cluster::from_snapshot(&recovered.snapshot.data)?,
        };
        let previous_epoch = previous_broker_epoch(&identity, &cluster, &recovered.entries);
        let others = other_brokers(&identity, &cluster, &recovered.entries);
        let founding_ids = FoundingIds::new(&cluster, &recovered.entries, now);
        let addresses = peer_addresses(&identity, &cluster, &recovered.entries);
        // An entry that cannot be decoded fails the node if it turns out to be committed.
        let stored = match others.is_empty() {
            true => None,
            false => replay(cluster.clone(), &recovered).ok(),
        };
        let mut quorum = Quorum::new(
            identity.broker,
            identity.quorum,
            recovered,
            seed(&identity),
            now,
        )?;
        let membership = quorum.status().membership;
        let voters = &membership.voters;
        let is_sole_voter = voters.iter().eq([&identity.broker]);
        check_voters(&identity, voters, &others)?;
        let is_alone = is_sole_voter && others.is_empty();
        if !is_alone {
            let stored = stored.unwrap_or_default();
            quorum.await_all_members(running_voters(&identity, &stored, &membership));
        }
        let mut core = Core::new(identity, quorum, cluster, founding_ids, now);
        core.announce_peers(addresses);
        if is_alone {
            start_standalone(&mut core, &mut metadata_log, previous_epoch, &time).await?;
        }
        check_cluster(&core)?;
        let (client, inbox) = ControllerClient::new(core.monitor.full_files());
        Ok(Self {
            core,
            metadata_log,
            time,
            client,
            inbox,
        })
    }
}

/// Returns the initial state of a node whose metadata log is empty, persisting it for an initial voter.
async fn bootstrap<J: MetadataLog>(
    metadata_log: &mut J,
    identity: &ControllerIdentity,
) -> Result<Recovered, ControllerError> {
    if identity.has_logs {
        // A new cluster would have none of the topics, users and ACLs.
        if identity.is_sole_founder() {
            return Err(ControllerError::Missing);
        }
        tracing::warn!(
            "this broker has logs but no metadata, and waits to copy it from the quorum; if the quorum is lost, see `millctl cluster recover`"
        );
        return Ok(Recovered::default());
    }
    let recovered = if identity.is_sole_founder() {
        Recovered::bootstrap([identity.broker])
    } else if identity.voters.contains(&identity.broker) {
        Recovered::bootstrap(identity.voters.iter().copied())
    } else {
        // A joining broker starts empty and receives the log once the leader adds it as a member.
        return Ok(Recovered::default());
    };
    let first = Write {
        id: WriteId::default(),
        hard_state: None,
        snapshot: None,
        entries: recovered.entries.clone(),
    };
    metadata_log.persist(&[first]).await?;
    Ok(recovered)
}

/// Rejects metadata in `metadata/logs`, where builds before the first release kept it. Starting
/// with empty metadata beside it would lose every topic.
async fn reject_unreleased<D: Disk>(disk: &D, metadata: &Path) -> Result<(), ControllerError> {
    match disk.list(&metadata.join("logs")).await {
        Ok(_) => Err(ControllerError::Unreleased),
        Err(error) if error.is_not_found() => Ok(()),
        Err(error) => Err(MetadataLogError::from(error).into()),
    }
}

/// Returns this broker's previous epoch, as far as it can be determined without applying the log. A
/// wrong guess costs one more registration attempt.
fn previous_broker_epoch(
    identity: &ControllerIdentity,
    cluster: &Cluster,
    entries: &[Entry],
) -> Option<BrokerEpoch> {
    let registered = |entry: &Entry| {
        let Payload::Command(bytes) = &entry.payload else {
            return None;
        };
        match Command::from_bytes(bytes) {
            Ok(Command::Register(registration)) if registration.id == identity.broker => {
                Some(BrokerEpoch(entry.index.0))
            }
            _ => None,
        }
    };
    let snapshot = || cluster.broker(identity.broker).map(|known| known.epoch);
    entries.iter().rev().find_map(registered).or_else(snapshot)
}

/// Returns the last registered addresses of the other brokers, including uncommitted ones. The
/// commit index is unknown until a leader is elected, and brokers that start together with only one
/// configured address need these to elect one.
fn peer_addresses(
    identity: &ControllerIdentity,
    cluster: &Cluster,
    entries: &[Entry],
) -> Vec<PeerAddress> {
    let addresses = cluster.brokers().filter_map(peer_address);
    let mut addresses: BTreeMap<BrokerId, PeerAddress> =
        addresses.map(|it| (it.broker, it)).collect();
    for entry in entries.iter().filter(|it| it.index > cluster.applied()) {
        let Payload::Command(bytes) = &entry.payload else {
            continue;
        };
        let Ok(Command::Register(registration)) = Command::from_bytes(bytes) else {
            continue;
        };
        let mut endpoints = registration.endpoints.into_iter();
        if let Some(quic) = endpoints.find(|it| it.listener == QUIC_LISTENER) {
            let address = PeerAddress {
                broker: registration.id,
                host: quic.host,
                port: quic.port,
                shards: registration.shards,
            };
            addresses.insert(address.broker, address);
        }
    }
    addresses.remove(&identity.broker);
    addresses.into_values().collect()
}

/// Returns the other brokers that are registered as of the end of the log.
fn other_brokers(
    identity: &ControllerIdentity,
    cluster: &Cluster,
    entries: &[Entry],
) -> BTreeSet<BrokerId> {
    let mut broker_ids: BTreeSet<BrokerId> = cluster.brokers().map(|broker| broker.id).collect();
    let at = cluster.applied();
    for entry in entries.iter().filter(|entry| entry.index > at) {
        let Payload::Command(bytes) = &entry.payload else {
            continue;
        };
        match Command::from_bytes(bytes) {
            Ok(Command::Register(registration)) => {
                broker_ids.insert(registration.id);
            }
            // The command may have been rejected. In that case the broker's next heartbeat shows
            // that it is still registered.
            Ok(Command::Unregister { broker }) => {
                broker_ids.remove(&broker);
            }
            _ => {}
        }
    }
    broker_ids.remove(&identity.broker);
    broker_ids
}

/// Elects this node as the only voter and registers this broker.
async fn start_standalone<J: MetadataLog, T: Time>(
    core: &mut Core,
    metadata_log: &mut J,
    mut previous_epoch: Option<BrokerEpoch>,
    time: &T,
) -> Result<(), ControllerError> {
    let broker = core.identity().broker;
    let mut attempts = 0;
    core.tick(time.now());
    loop {
        let can_begin = core.leader_state.is_some() && !core.has_proposals();
        if can_begin && !core.is_serving() && attempts < MAX_REGISTRATION_ATTEMPTS {
            attempts += 1;
            core.begin_incarnation(time.now(), previous_epoch);
        }
        let writes = core.take_writes();
        let Some(last) = writes.last().map(|write| write.id) else {
            break;
        };
        metadata_log.persist(&writes).await?;
        core.handle_persisted(time.now(), last);
        if let Some(registration) = core.cluster().broker(broker) {
            previous_epoch = Some(registration.epoch);
        }
    }
    if let Some(failure) = core.failure() {
        return Err(ControllerError::Command(failure.to_owned()));
    }
    if !core.is_serving() {
        let rejection = Rejection::new(ErrorCode::InvalidRequest, "its registration was rejected");
        return Err(ControllerError::Rejected(rejection));
    }
    // Discard the change list, because the shards start from the current state.
    core.take_update();
    Ok(())
}

impl Core {
    /// Returns whether this incarnation is registered and active.
    fn is_serving(&self) -> bool {
        self.broker_epoch().is_some() && self.cluster().is_active(self.identity().broker)
    }

    /// Fences the previous incarnation, registers and unfences in one write. No other entry can
    /// come in between, so the new broker epoch is known before the registration is appended.
    fn begin_incarnation(&mut self, now: Timestamp, previous_epoch: Option<BrokerEpoch>) {
        let broker = self.identity().broker;
        if let Some(epoch) = self.broker_epoch() {
            self.propose_immediately(&Command::Unfence { broker, epoch });
            return self.feed_queued(now);
        }
        match previous_epoch {
            Some(epoch) => self.propose_immediately(&Command::Fence { broker, epoch }),
            None => self.propose_immediately(&Command::CreateCluster {
                cluster: self.identity().cluster,
                level: FOUNDING_LEVEL,
            }),
        }
        // Treat the last shutdown as clean: all acknowledged records are on this broker's disk, and
        // there is no better replica to wait for.
        let registration = self.registration(previous_epoch);
        let epoch = BrokerEpoch(self.quorum().status().last.0 + 2);
        self.propose_immediately(&Command::Register(registration));
        self.propose_immediately(&Command::Unfence { broker, epoch });
        if let Some(founding_id) = self.initial_founding_command() {
            self.propose_immediately(&founding_id);
        }
        self.feed_queued(now);
    }
}

/// Checks the configuration against the stored voters, if there are any. For a quorum with several
/// members, the configured voters are only contacts for discovery.
fn check_voters(
    identity: &ControllerIdentity,
    stored: &BTreeSet<BrokerId>,
    others: &BTreeSet<BrokerId>,
) -> Result<(), ControllerError> {
    let local_id = identity.broker;
    let is_sole_voter = stored.iter().all(|voter| *voter == local_id);
    if !identity.has_peers {
        let others: BTreeSet<u32> = others.iter().chain(stored).map(|id| id.0).collect();
        let others: Vec<u32> = others.into_iter().filter(|id| *id != local_id.0).collect();
        return match others.is_empty() {
            true => Ok(()),
            false => Err(ControllerError::MemberAsStandalone { others }),
        };
    }
    if !stored.is_empty() && is_sole_voter && others.is_empty() && !identity.is_sole_founder() {
        return Err(ControllerError::StandaloneAsInitialVoter {
            broker: local_id,
            configured: identity.voters.iter().map(|id| id.0).collect(),
        });
    }
    let configured: BTreeSet<BrokerId> = identity.voters.iter().copied().collect();
    if !stored.is_empty() && *stored != configured {
        tracing::info!(voters = ?stored, "the metadata quorum has voters that differ from the configured initial voters");
    }
    Ok(())
}

fn check_cluster(core: &Core) -> Result<(), ControllerError> {
    match core.cluster().id() {
        Some(stored) if stored != core.identity().cluster => {
            Err(ControllerError::ClusterIdMismatch {
                found: stored,
                configured: core.identity().cluster,
            })
        }
        _ => Ok(()),
    }
}

/// Derives a per-node seed that spreads the election timeouts.
fn seed(identity: &ControllerIdentity) -> u64 {
    let (low, high) = identity.incarnation.0.split_at(8);
    let number = |bytes: &[u8]| {
        bytes
            .iter()
            .fold(0, |sum, byte| sum << 8 | u64::from(*byte))
    };
    number(low) ^ number(high) ^ u64::from(identity.broker.0)
}
