//! Validates a heartbeat against Kafka's rules and this broker's limits, independently of the
//! group.

use millrace_model::ErrorCode;

use super::limits::{MAX_ID_LEN, MAX_SUBSCRIBED_TOPICS, MAX_TOPIC_NAME_LEN};
use super::{JOIN_EPOCH, LEAVE_EPOCH, LEAVE_STATIC_EPOCH, failure};
use crate::{AssignorName, ConsumerHeartbeat, Failure, GroupSettings};

/// Validates a heartbeat's fields.
///
/// # Errors
/// [`ErrorCode::InvalidRequest`], or [`ErrorCode::UnsupportedAssignor`] with the supported
/// assignors in the message.
pub(super) fn check(request: &ConsumerHeartbeat, settings: &GroupSettings) -> Result<(), Failure> {
    check_ids(request)?;
    match request.member_epoch {
        JOIN_EPOCH => check_join(request)?,
        LEAVE_STATIC_EPOCH if request.instance.is_none() => {
            return Err(invalid(
                "only a member with an instance id can leave temporarily",
            ));
        }
        LEAVE_STATIC_EPOCH | LEAVE_EPOCH | 1.. if request.member.is_empty() => {
            return Err(invalid("the member id is empty"));
        }
        LEAVE_STATIC_EPOCH | LEAVE_EPOCH | 1.. => {}
        epoch => return Err(invalid(format!("{epoch} is not a valid member epoch"))),
    }
    check_names(request)?;
    check_assignor(request, settings)
}

/// Returns whether this is a full heartbeat, which requires the full assignment in the response.
pub(super) const fn is_full(request: &ConsumerHeartbeat) -> bool {
    let has_subscription =
        request.subscribed_topics.is_some() || request.subscribed_regex.is_some();
    request.member_epoch == JOIN_EPOCH
        || (request.rebalance_timeout_ms != -1 && has_subscription && request.owned.is_some())
}

fn check_ids(request: &ConsumerHeartbeat) -> Result<(), Failure> {
    if request.group.is_empty() {
        return Err(invalid("the group id is empty"));
    }
    let optional = [("instance id", &request.instance), ("rack", &request.rack)];
    for (field, id) in optional {
        if id.as_ref().is_some_and(String::is_empty) {
            return Err(invalid(format!("the {field} is empty")));
        }
    }
    let ids = [
        Some(&request.member),
        request.instance.as_ref(),
        request.rack.as_ref(),
    ];
    match ids.into_iter().flatten().all(|id| id.len() <= MAX_ID_LEN) {
        true => Ok(()),
        false => Err(invalid(format!(
            "member, instance and rack ids may have at most {MAX_ID_LEN} bytes"
        ))),
    }
}

fn check_join(request: &ConsumerHeartbeat) -> Result<(), Failure> {
    if request.rebalance_timeout_ms == -1 {
        return Err(invalid(
            "a joining member must specify its rebalance timeout",
        ));
    }
    if !request.owned.as_ref().is_some_and(Vec::is_empty) {
        return Err(invalid(
            "a joining member must send an empty list of owned partitions",
        ));
    }
    if request.subscribed_topics.is_none() && request.subscribed_regex.is_none() {
        return Err(invalid("a joining member must specify its subscription"));
    }
    Ok(())
}

fn check_names(request: &ConsumerHeartbeat) -> Result<(), Failure> {
    let names = request.subscribed_topics.as_deref().unwrap_or_default();
    let legal = |name: &String| (1..=MAX_TOPIC_NAME_LEN).contains(&name.len());
    match names.len() <= MAX_SUBSCRIBED_TOPICS && names.iter().all(legal) {
        true => Ok(()),
        false => Err(invalid(format!(
            "a member may subscribe to at most {MAX_SUBSCRIBED_TOPICS} topics, with names of 1 to {MAX_TOPIC_NAME_LEN} bytes"
        ))),
    }
}

fn check_assignor(request: &ConsumerHeartbeat, settings: &GroupSettings) -> Result<(), Failure> {
    let Some(requested) = &request.assignor else {
        return Ok(());
    };
    let supported = settings
        .consumer_assignors
        .iter()
        .copied()
        .map(AssignorName::name);
    if supported.clone().any(|name| name == requested) {
        return Ok(());
    }
    let supported: Vec<&str> = supported.collect();
    Err(failure(
        ErrorCode::UnsupportedAssignor,
        format!(
            "assignor `{requested}` is not one of: {}",
            supported.join(", ")
        ),
    ))
}

fn invalid(message: impl Into<String>) -> Failure {
    failure(ErrorCode::InvalidRequest, message)
}
