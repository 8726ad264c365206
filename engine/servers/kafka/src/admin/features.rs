//! UpdateFeatures, and the features listed by ApiVersions.
//!
//! | feature | meaning |
//! | --- | --- |
//! | `millrace.version` | the cluster's feature level |
//! | `transaction.version` | as in Kafka: at level 2, clients rely on the partition leader to add the partition to a transaction. It is finalized only if every broker supports that |
//! | `share.version`, `streams.version` | constants, finalized once every broker supports these groups |
//! | `metadata.version` | a constant, from which tools infer the Kafka release whose admin APIs they may use |

use std::rc::Rc;

use millrace_kafka::{
    ApiVersionsResponse, FeatureUpdateKey, FinalizedFeatureKey, SupportedFeatureKey,
    UpdatableFeatureResult, UpdateFeaturesRequest, UpdateFeaturesResponse,
};
use millrace_model::ErrorCode;
use millrace_operations::coordinator::transactions::{TRANSACTION_VERSION, transaction_version};
use millrace_operations::operations::cluster;
use millrace_replication::Rejection;
use millrace_replication::cluster::{Cluster, FEATURE_LEVELS, QUEUES, TRANSACTIONS};
use millrace_shard::shard::Shard;

use super::code_and_message;
use crate::context::RequestContext;

/// The name under which Kafka's tools see the feature level.
pub(crate) const FEATURE: &str = "millrace.version";

const METADATA_VERSION: &str = "metadata.version";

/// The level of `metadata.version`, and Kafka's name for it. It is the level of Kafka 4.0 instead
/// of the newest one, because tools treat a level that they do not know as a very old release.
const METADATA_LEVEL: i16 = 25;
pub(super) const METADATA_RELEASE: &str = "4.0-IV3";

/// The first version of ApiVersions whose clients accept a minimum level of 0. Older Java clients
/// fail to describe any feature if they see one (KAFKA-17011).
const FIRST_WITH_LEVEL_ZERO: i16 = 4;

/// The features of share groups (level 2 includes dead letters) and Streams groups, and their levels.
const GROUP_FEATURES: [(&str, i16); 2] = [("share.version", 2), ("streams.version", 1)];

/// The highest level of `transaction.version`.
const LAST_TRANSACTION_VERSION: u8 = 2;

/// Adds the supported and finalized features to an ApiVersions response.
pub(crate) fn with_features(
    cluster: &Cluster,
    api_version: i16,
    response: ApiVersionsResponse,
) -> ApiVersionsResponse {
    let finalized = FinalizedFeatureKey {
        name: FEATURE.to_owned(),
        max_version_level: level(cluster.feature_level()),
        min_version_level: level(cluster.feature_level()),
    };
    let transactions = transaction_version(cluster).map(|version| version as i16);
    let transactions = transactions.filter(|version| *version > 0);
    let transactions = transactions.map(|version| FinalizedFeatureKey {
        name: TRANSACTION_VERSION.to_owned(),
        max_version_level: version,
        min_version_level: version,
    });
    let is_bootstrapped = cluster.id().is_some();
    let metadata = FinalizedFeatureKey {
        name: METADATA_VERSION.to_owned(),
        max_version_level: METADATA_LEVEL,
        min_version_level: METADATA_LEVEL,
    };
    let finalized = std::iter::once(finalized)
        .chain(transactions)
        .chain([metadata]);
    let mut response = ApiVersionsResponse {
        supported_features: vec![
            SupportedFeatureKey {
                name: FEATURE.to_owned(),
                min_version: level(FEATURE_LEVELS.least),
                max_version: level(FEATURE_LEVELS.most),
            },
            SupportedFeatureKey {
                name: TRANSACTION_VERSION.to_owned(),
                min_version: i16::from(api_version < FIRST_WITH_LEVEL_ZERO),
                max_version: i16::from(LAST_TRANSACTION_VERSION),
            },
            SupportedFeatureKey {
                name: METADATA_VERSION.to_owned(),
                min_version: METADATA_LEVEL,
                max_version: METADATA_LEVEL,
            },
        ],
        finalized_features_epoch: match is_bootstrapped {
            true => i64::try_from(cluster.applied().0).unwrap_or(i64::MAX),
            false => -1,
        },
        finalized_features: finalized.filter(|_| is_bootstrapped).collect(),
        ..response
    };
    let has_groups = is_bootstrapped && check_group_features(cluster).is_ok();
    for (name, level) in GROUP_FEATURES {
        response.supported_features.push(SupportedFeatureKey {
            name: name.to_owned(),
            min_version: level,
            max_version: level,
        });
        let finalized = FinalizedFeatureKey {
            name: name.to_owned(),
            max_version_level: level,
            min_version_level: level,
        };
        response
            .finalized_features
            .extend(has_groups.then_some(finalized));
    }
    response
}

fn check_group_features(cluster: &Cluster) -> Result<(), Rejection> {
    cluster.check_feature_level(cluster.feature_level().max(QUEUES))
}

fn level(level: u16) -> i16 {
    i16::try_from(level).unwrap_or(i16::MAX)
}

/// Handles UpdateFeatures. No update is applied unless all are valid.
pub(crate) async fn update_features(
    shard: &Rc<Shard>,
    context: &RequestContext,
    request: UpdateFeaturesRequest,
) -> UpdateFeaturesResponse {
    let mut results: Vec<Result<(), Rejection>> = {
        let cluster = shard.metadata().cluster();
        let updates = request.feature_updates.iter();
        updates
            .map(|update| requested_change(&cluster, update).map(drop))
            .collect()
    };
    let is_valid = results.iter().all(Result::is_ok);
    if is_valid && !request.validate_only {
        for (update, result) in request.feature_updates.iter().zip(&mut results) {
            *result = set(shard, context, update).await;
        }
    }
    let failed = results.iter().find_map(|result| result.as_ref().err());
    // Some clients read only the top-level error, also in the versions that have results.
    let (error_code, error_message) = code_and_message(failed.cloned().map_or(Ok(()), Err));
    let results = request.feature_updates.into_iter().zip(results);
    let results = results.map(|(update, result)| {
        let (error_code, error_message) = code_and_message(result);
        UpdatableFeatureResult {
            feature: update.feature,
            error_code,
            error_message,
        }
    });
    UpdateFeaturesResponse {
        error_code,
        error_message,
        results: results.collect(),
        ..UpdateFeaturesResponse::default()
    }
}

async fn set(
    shard: &Shard,
    context: &RequestContext,
    update: &FeatureUpdateKey,
) -> Result<(), Rejection> {
    let requested = requested_change(&shard.metadata().cluster(), update)?;
    let caller = context.caller();
    match requested {
        Finalization::Unchanged => Ok(()),
        Finalization::FeatureLevel(level) => {
            cluster::set_feature_level(shard, &caller, level).await
        }
        Finalization::TransactionVersion(level) => {
            cluster::set_transaction_version(shard, &caller, level).await
        }
    }
}

/// A feature level that a client wants to finalize.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Finalization {
    Unchanged,
    FeatureLevel(u16),
    TransactionVersion(u8),
}

fn requested_change(
    cluster: &Cluster,
    update: &FeatureUpdateKey,
) -> Result<Finalization, Rejection> {
    if update.feature == METADATA_VERSION {
        let message = format!(
            "`{METADATA_VERSION}` is always {METADATA_RELEASE}; the cluster's feature level is `{FEATURE}`"
        );
        return match update.max_version_level {
            METADATA_LEVEL => Ok(Finalization::Unchanged),
            _ => Err(Rejection::new(ErrorCode::InvalidUpdateVersion, message)),
        };
    }
    if let Some((name, level)) = GROUP_FEATURES
        .iter()
        .find(|(name, _)| update.feature == *name)
    {
        // Setup scripts for Kafka enable level 1, which every higher level includes.
        let is_upgrade = !update.allow_downgrade && update.upgrade_type <= 1;
        if !is_upgrade || !(1..=*level).contains(&update.max_version_level) {
            let message = format!("`{name}` is always {level}");
            return Err(Rejection::new(ErrorCode::InvalidUpdateVersion, message));
        }
        return check_group_features(cluster).map(|()| Finalization::Unchanged);
    }
    if update.feature != TRANSACTION_VERSION {
        return target_level(cluster, update).map(Finalization::FeatureLevel);
    }
    let level = u8::try_from(update.max_version_level).ok();
    let level = level.filter(|level| *level <= LAST_TRANSACTION_VERSION);
    let level = level.ok_or_else(|| {
        let message =
            format!("`{TRANSACTION_VERSION}` must be from 0 to {LAST_TRANSACTION_VERSION}");
        Rejection::new(ErrorCode::InvalidUpdateVersion, message)
    })?;
    cluster.check_feature_level(cluster.feature_level().max(TRANSACTIONS))?;
    Ok(Finalization::TransactionVersion(level))
}

/// Returns the requested level, if the cluster supports it.
fn target_level(cluster: &Cluster, update: &FeatureUpdateKey) -> Result<u16, Rejection> {
    if update.feature != FEATURE {
        let message = format!(
            "`{}` is not a feature of this cluster; the features are `{FEATURE}`, `{METADATA_VERSION}`, `share.version`, `streams.version` and `{TRANSACTION_VERSION}`",
            update.feature
        );
        return Err(Rejection::new(ErrorCode::InvalidUpdateVersion, message));
    }
    let level = u16::try_from(update.max_version_level).ok();
    let level = level.filter(|level| *level > 0).ok_or_else(|| {
        let message = format!("`{FEATURE}` cannot be disabled");
        Rejection::new(ErrorCode::InvalidUpdateVersion, message)
    })?;
    cluster.check_feature_level(level)?;
    Ok(level)
}

#[cfg(test)]
mod tests {
    use millrace_model::ClusterId;
    use millrace_replication::cluster::Command;
    use millrace_replication::quorum::Index;

    use super::*;

    fn cluster() -> Cluster {
        let mut cluster = Cluster::default();
        let create = Command::CreateCluster {
            cluster: ClusterId([1; 16]),
            level: 2,
        };
        cluster
            .apply(Index(3), &create)
            .expect("the first command creates the cluster");
        cluster
    }

    #[test]
    fn unknown_features_and_downgrades_are_rejected() {
        let requested = |feature: &str, max_version_level| {
            let update = FeatureUpdateKey {
                feature: feature.to_owned(),
                max_version_level,
                ..FeatureUpdateKey::default()
            };
            target_level(&cluster(), &update).map_err(|rejection| rejection.code)
        };
        assert_eq!(requested(FEATURE, 3), Ok(3));
        assert_eq!(requested(FEATURE, 1), Err(ErrorCode::FeatureUpdateFailed));
        assert_eq!(requested(FEATURE, 0), Err(ErrorCode::InvalidUpdateVersion));
        let kraft_version = requested("kraft.version", 1);
        assert_eq!(kraft_version, Err(ErrorCode::InvalidUpdateVersion));
    }

    #[test]
    fn the_metadata_version_is_reported_and_fixed() {
        let response = with_features(&cluster(), 4, ApiVersionsResponse::default());
        let finalized = &response.finalized_features[2];
        assert_eq!(
            (&*finalized.name, finalized.max_version_level),
            ("metadata.version", 25)
        );
        assert_eq!(response.supported_features[2].name, "metadata.version");
        let update = |max_version_level| {
            let update = FeatureUpdateKey {
                feature: METADATA_VERSION.to_owned(),
                max_version_level,
                ..FeatureUpdateKey::default()
            };
            requested_change(&cluster(), &update).map_err(|rejection| rejection.code)
        };
        assert_eq!(update(25), Ok(Finalization::Unchanged));
        assert_eq!(update(26), Err(ErrorCode::InvalidUpdateVersion));
    }

    #[test]
    fn older_clients_see_no_minimum_level_of_zero() {
        for (api_version, min) in [(3, 1), (4, 0)] {
            let response = with_features(&cluster(), api_version, ApiVersionsResponse::default());
            let levels = response.supported_features.iter().map(|it| it.min_version);
            assert_eq!(levels.min(), Some(min));
        }
    }

    #[test]
    fn no_feature_is_finalized_before_cluster_bootstrap() {
        let response = with_features(&Cluster::default(), 4, ApiVersionsResponse::default());
        assert_eq!(response.finalized_features_epoch, -1);
        assert!(response.finalized_features.is_empty());
        let response = with_features(&cluster(), 4, ApiVersionsResponse::default());
        assert_eq!(response.finalized_features_epoch, 3);
        assert_eq!(response.finalized_features[0].max_version_level, 2);
        assert_eq!(response.finalized_features[1].name, TRANSACTION_VERSION);
        assert_eq!(response.finalized_features[1].max_version_level, 2);
    }
}
