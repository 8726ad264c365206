//! The form of inter-broker requests below feature level 10: the same body inside a client's
//! request. It is sent while any broker lacks that level, and is always accepted from brokers.
//! The responses of both forms are identical.

use millrace_model::BrokerId;
use millrace_wire::{InterBrokerApi, InterBrokerRequest, Request};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::json;

const SHARE_GROUP_PREFIX: &str = "/share-groups ";
const CLUSTER_QUERY_PREFIX: &str = "/for-people ";
const STORE_ID_PATH: &str = "/store-id";

/// Wraps a share group's request, which follows the group ID, if it is to be forwarded.
#[derive(Serialize, Deserialize)]
enum Forwarded {
    Relay(u32, Value),
}

pub(super) fn encode(request: InterBrokerRequest) -> Request {
    let body = request.body;
    let path = match (request.api, request.forward_to) {
        (InterBrokerApi::ShareGroup, Some(broker)) => {
            let (group, inner): (String, Value) =
                serde_json::from_str(&body).expect("the body is a group ID and a request");
            let body = json(&(group, Forwarded::Relay(broker.0, inner)));
            format!("{SHARE_GROUP_PREFIX}{body}")
        }
        (api, Some(_)) => unreachable!("earlier releases do not forward {api:?}"),
        (InterBrokerApi::ShareGroup, None) => format!("{SHARE_GROUP_PREFIX}{body}"),
        (InterBrokerApi::ClusterQuery, None) => format!("{CLUSTER_QUERY_PREFIX}{body}"),
        (InterBrokerApi::StoreId, None) => STORE_ID_PATH.to_owned(),
        (InterBrokerApi::Mirror, None) => return Request::Mirror(body),
    };
    Request::Observe { path }
}

/// Returns the inter-broker request that a broker's `request` contains, if any.
pub fn decode(request: &Request) -> Option<InterBrokerRequest> {
    let direct = |api, body: &str| InterBrokerRequest {
        api,
        forward_to: None,
        body: body.to_owned(),
    };
    let path = match request {
        Request::Mirror(body) => return Some(direct(InterBrokerApi::Mirror, body)),
        Request::Observe { path } => path,
        _ => return None,
    };
    if path == STORE_ID_PATH {
        return Some(direct(InterBrokerApi::StoreId, "null"));
    }
    if let Some(body) = path.strip_prefix(CLUSTER_QUERY_PREFIX) {
        return Some(direct(InterBrokerApi::ClusterQuery, body));
    }
    let body = path.strip_prefix(SHARE_GROUP_PREFIX)?;
    Some(match serde_json::from_str::<(String, Forwarded)>(body) {
        Ok((group, Forwarded::Relay(broker, inner))) => InterBrokerRequest {
            api: InterBrokerApi::ShareGroup,
            forward_to: Some(BrokerId(broker)),
            body: json(&(group, inner)),
        },
        Err(_) => direct(InterBrokerApi::ShareGroup, body),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn observe(path: &str) -> Request {
        let path = path.to_owned();
        Request::Observe { path }
    }

    #[test]
    fn each_request_has_the_form_of_earlier_releases() {
        use InterBrokerApi::{ClusterQuery, Mirror, ShareGroup, StoreId};
        let (list, query) = (r#"["g","ListPartitions"]"#, r#"{"question":"Broker"}"#);
        let reset = r#"["g",{"Reset":[[[[1],2],{"Offset":18446744073709551615}]]}]"#;
        let forwarded =
            r#"["g",{"Relay":[3,{"Reset":[[[[1],2],{"Offset":18446744073709551615}]]}]}]"#;
        let share = |body| observe(&format!("/share-groups {body}"));
        for (api, forward_to, body, legacy) in [
            (ShareGroup, None, list, share(list)),
            (ShareGroup, Some(BrokerId(3)), reset, share(forwarded)),
            (
                ClusterQuery,
                None,
                query,
                observe(&format!("/for-people {query}")),
            ),
            (StoreId, None, "null", observe("/store-id")),
            (Mirror, None, "{}", Request::Mirror("{}".to_owned())),
        ] {
            let request = InterBrokerRequest {
                api,
                forward_to,
                body: body.to_owned(),
            };
            assert_eq!(decode(&legacy).as_ref(), Some(&request));
            assert_eq!(encode(request), legacy);
        }
    }

    #[test]
    fn diagnostic_requests_are_not_decoded() {
        for request in [observe("/hist"), observe("/share-groups"), Request::Metrics] {
            assert_eq!(decode(&request), None);
        }
    }
}
