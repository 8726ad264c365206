//! The limits on open files and connections that a broker has reached, for `/troubles`.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use millrace_replication::Rejection;
use millrace_runtime::elapsed;
use millrace_shard::shard::Shard;
use millrace_shard::shard::endpoints::ConnectionLimit;
use millrace_storage::disk::files::Shortages;

/// Failed operations are repeated more often than this, so a shortage lasts for this long after one.
const SHORTAGE_TIME: Duration = Duration::from_secs(5);

/// A limit is reported for this long after it was last reached.
const WARNING_TIME: Duration = Duration::from_secs(5 * 60);

const RAISE_OPEN_FILES: &str = "raise `LimitNOFILE` or `ulimit -n`, or close idle connections";

/// Returns a message while the broker cannot open files or accept connections.
pub(super) fn open_files_failure() -> Option<String> {
    let since = Shortages::current().since_descriptors_ran_out()?;
    let limit = millrace_config::checks::open_files_limit();
    (since < SHORTAGE_TIME)
        .then(|| format!("the limit of {limit} open files is reached: {RAISE_OPEN_FILES}"))
}

/// Describes the limits that the broker has recently reached.
pub(super) async fn warnings(shard: &Rc<Shard>) -> Result<Vec<String>, Rejection> {
    let mut latest = BTreeMap::new();
    let refusals = async |shard: Rc<Shard>| shard.refused_connections();
    for refusals in shard.on_all(refusals).await {
        for (limit, at) in refusals? {
            let known = latest.entry(limit).or_insert(at);
            *known = at.max(*known);
        }
    }
    let refused = latest.into_iter().map(|(limit, at)| (limit, elapsed(at)));
    let refused = refused.filter(|(_, since)| *since < WARNING_TIME);
    let mut warnings: Vec<_> = refused
        .map(|(limit, since)| refusal(limit, since))
        .collect();
    let shortage = Shortages::current().since_descriptors_ran_out();
    if let Some(since) = shortage.filter(|it| (SHORTAGE_TIME..WARNING_TIME).contains(it)) {
        let seconds = since.as_secs();
        warnings.push(format!(
            "the limit on open files was last reached {seconds} s ago: {RAISE_OPEN_FILES}"
        ));
    }
    Ok(warnings)
}

fn refusal(limit: ConnectionLimit, since: Duration) -> String {
    let (protocol, cause) = match limit {
        ConnectionLimit::Native => ("native", "`max.connections`".to_owned()),
        ConnectionLimit::Kafka => ("Kafka", "`max.connections`".to_owned()),
        ConnectionLimit::Listener => ("Kafka", "the `max.connections` of its listener".to_owned()),
        ConnectionLimit::OpenFiles => (
            "Kafka",
            format!("the limit on open files: {RAISE_OPEN_FILES}"),
        ),
        ConnectionLimit::CreationRate => ("Kafka", "its `connection_creation_rate`".to_owned()),
    };
    let seconds = since.as_secs();
    format!("a {protocol} connection was last refused {seconds} s ago, at {cause}")
}
