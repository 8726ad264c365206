//! The last steps of startup, which may wait for other brokers and for the token issuer: securing
//! the broker and creating the configured topics.

use std::rc::Rc;
use std::time::Duration;

use millrace_model::ErrorCode;
use millrace_operations::operations::topics::{self, NewTopic, Placement};
use millrace_operations::operations::{Caller, Intent, wait_until_secured};
use millrace_runtime::sleep;
use millrace_shard::shard::Shard;

/// Delay between attempts to create a topic while the cluster is not ready for it.
const CREATE_BACKOFF: Duration = Duration::from_millis(500);

/// Resolves once all shards serve clients. A standalone broker has also created the configured
/// topics by then. A cluster member creates them afterwards, because it may need further brokers.
pub(crate) async fn open(shard: Rc<Shard>) {
    let secured = async |shard: Rc<Shard>| wait_until_secured(&shard).await;
    // A shard fails to answer only if the broker is stopping.
    let _ = shard.on_all(secured).await;
    create_topics(shard).await;
}

/// Creates the topics of `bootstrap.topics` that do not exist yet.
async fn create_topics(shard: Rc<Shard>) {
    for bootstrap_topic in &shard.config().create_topics.0 {
        let policy = bootstrap_topic.cleanup_policy.clone();
        let policy = policy.map(|policy| ("cleanup.policy".to_owned(), policy));
        let topic = NewTopic {
            name: bootstrap_topic.name.clone(),
            placement: Placement::Automatic {
                partitions: Some(bootstrap_topic.partitions.get()),
                replication: Some(usize::from(bootstrap_topic.replicas.get())),
            },
            settings: policy.into_iter().collect(),
        };
        // In a cluster, a topic that waits for more brokers must not delay the others.
        match shard.peers() {
            None => create_topic(Rc::clone(&shard), topic).await,
            Some(_) => shard.spawn(create_topic(Rc::clone(&shard), topic)),
        }
    }
}

async fn create_topic(shard: Rc<Shard>, topic: NewTopic) {
    let caller = Caller::of_broker(shard.broker(), shard.audit());
    let (name, mut has_logged) = (topic.name.as_str(), false);
    while shard.metadata().cluster().topic_by_name(name).is_none() {
        let Err(rejection) = topics::create(&shard, &caller, topic.clone(), Intent::Apply).await
        else {
            return;
        };
        let lacks_brokers = rejection.code == ErrorCode::InvalidReplicationFactor;
        match rejection.code {
            // Another broker with the same configuration was faster.
            ErrorCode::TopicAlreadyExists => return,
            code if shard.peers().is_some() && (lacks_brokers || code.is_retriable()) => {
                if !std::mem::replace(&mut has_logged, true) {
                    tracing::info!(
                        topic = name,
                        reason = rejection.message,
                        "waiting to create a configured topic"
                    );
                }
                sleep(CREATE_BACKOFF).await;
            }
            _ => {
                tracing::error!(
                    topic = name,
                    error = rejection.message,
                    "cannot create a configured topic"
                );
                return;
            }
        }
    }
}
