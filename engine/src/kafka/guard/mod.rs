//! Authorizes a request before its handler runs.
//!
//! A handler looks up a resource, and only then does the operation check the ACLs. The difference
//! between the two error codes would reveal to an unauthorized client whether the resource exists.
//! So unauthorized items are removed from the request here, and their errors are added to the
//! response.
//!
//! | file | authorizes |
//! | --- | --- |
//! | `whole` | requests that need a cluster permission |
//! | `items` | each topic, group or transactional id in a request |
//!
//! **Invariant:** [`items::judge`] matches on every API, so a new API does not compile until its
//! authorization is defined.

mod items;
mod whole;

use std::rc::Rc;

use millrace_kafka::{Request, Response};

use super::connection::Memory;
use super::context::RequestContext;
use super::dispatch::{self, Reply};
use crate::shard::Shard;

/// The items removed from a request.
#[derive(Default)]
enum Withheld {
    #[default]
    Nothing,
    /// Errors to add to the response.
    Refusals(Box<Response>),
}

/// The rejection of a whole request: a response, or `None` to close the connection.
type Refused = Option<Box<Response>>;

/// Serves the authorized part of a request.
pub(super) async fn serve(
    shard: Rc<Shard>,
    context: RequestContext,
    mut request: Request,
    memory: Memory,
) -> Reply {
    let withheld = match context.rules {
        None => Ok(Withheld::Nothing),
        Some(_) => judge(&shard, &context, &mut request),
    };
    let withheld = match withheld {
        Ok(withheld) => withheld,
        Err(refused) => return refused.map_or(Reply::Close, |told| Reply::Response(*told)),
    };
    let reply = dispatch::serve(shard, context, request, memory).await;
    match (withheld, reply) {
        (Withheld::Refusals(refusals), Reply::Response(response)) => {
            Reply::Response(items::with_refusals(response, *refusals))
        }
        (_, reply) => reply,
    }
}

fn judge(
    shard: &Shard,
    context: &RequestContext,
    request: &mut Request,
) -> Result<Withheld, Refused> {
    whole::judge(&context.caller(), request)?;
    items::judge(shard, context, request)
}
