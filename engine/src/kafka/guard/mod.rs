//! What the access rules refuse of a request before its handler sees it.
//!
//! A handler finds out whether a thing exists, and the operation behind it asks whether the client may use it. Whoever may not must not
//! learn the first from the difference of two codes. So what a client may not use is taken out of its request here, and its refusal
//! put into the response to the rest.
//!
//! | file | what |
//! | --- | --- |
//! | `whole` | requests that need a right with the cluster, and their refusals |
//! | `items` | requests that name topics, groups or transactions, and the refusals of each |
//!
//! **Invariant:** [`items::judge`] decides for every API, so that one that is added does not compile without its decision.

mod items;
mod whole;

use std::rc::Rc;

use millrace_kafka::{Request, Response};

use super::connection::Memory;
use super::context::RequestContext;
use super::dispatch::{self, Reply};
use crate::shard::Shard;

/// What was taken out of a request.
#[derive(Default)]
enum Withheld {
    #[default]
    Nothing,
    /// These refusals belong into the response.
    Refusals(Box<Response>),
}

/// How a request is refused: with this response, or by the end of its connection.
type Refused = Option<Box<Response>>;

/// Serves what the client may have of a request.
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
