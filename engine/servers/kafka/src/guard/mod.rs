//! Authorizes a request before its handler runs.
//!
//! A handler looks up a resource, and only then does the operation check the ACLs. The difference
//! between the two error codes would reveal to an unauthorized client whether the resource exists.
//! So unauthorized items are removed from the request here, and their errors are added to the
//! response.
//!
//! The [table of APIs](super::apis) names the guard of each API. The functions that build an API's
//! error response are beside its handler.
//!
//! | file | contents |
//! | --- | --- |
//! | `cluster_wide` | authorization of requests that need a cluster permission |
//! | `items` | checks of the topics, groups and transactional ids in a request |

mod cluster_wide;
mod items;

use std::rc::Rc;

use millrace_kafka::{Request, Response};
use millrace_shard::shard::Shard;

use super::apis;
use super::connection::Memory;
use super::context::RequestContext;
use super::dispatch::{self, Reply};

pub(super) use cluster_wide::authorize_cluster;
#[cfg(test)]
pub(super) use cluster_wide::cluster_permission;
pub(super) use items::{
    TOPIC_DENIED, map_items, may_read_group, may_write_transaction, take_denied, take_denied_topics,
};

/// The result of authorizing a request. An error rejects the whole request, with a response or by
/// closing the connection.
pub(super) type Verdict = Result<DeniedItems, Option<Box<Response>>>;

/// The items removed from a request.
pub(super) enum DeniedItems {
    Nothing,
    /// Errors to add to the response.
    Rejections(Box<Response>),
}

impl DeniedItems {
    /// Adds the errors of the removed items to a reply.
    pub(super) fn add_to(self, reply: Reply) -> Reply {
        match (self, reply) {
            (Self::Rejections(rejections), Reply::Response(response)) => {
                Reply::Response(apis::with_rejections(response, *rejections))
            }
            (_, reply) => reply,
        }
    }
}

/// Serves the authorized part of a request.
pub(super) async fn serve(
    shard: &Rc<Shard>,
    context: &RequestContext,
    mut request: Request,
    memory: Memory,
) -> Reply {
    let denied = match authorize(shard, context, &mut request) {
        Ok(denied) => denied,
        Err(rejected) => return rejection(rejected),
    };
    denied.add_to(dispatch::serve(shard, context, request, memory).await)
}

/// Removes the unauthorized items from a request, or rejects the whole request.
pub(super) fn authorize(shard: &Shard, context: &RequestContext, request: &mut Request) -> Verdict {
    match context.rules {
        None => allow(),
        Some(_) => apis::authorize(shard, &context.caller(), request),
    }
}

/// Returns the reply for the error of a [`Verdict`].
pub(super) fn rejection(response: Option<Box<Response>>) -> Reply {
    response.map_or(Reply::Close, |it| Reply::Response(*it))
}

/// Serves the whole request.
pub(super) fn allow() -> Verdict {
    Ok(DeniedItems::Nothing)
}

/// Serves what is left of the request, and adds these errors to its response.
pub(super) fn allow_partially(rejections: impl Into<Response>) -> Verdict {
    Ok(DeniedItems::Rejections(Box::new(rejections.into())))
}

/// Rejects the whole request with this response.
pub(super) fn reject(response: impl Into<Response>) -> Verdict {
    Err(Some(Box::new(response.into())))
}
