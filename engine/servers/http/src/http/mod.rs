//! The HTTP server for the console, health probes and metrics scrapers. It runs on shard 0.
//!
//! | file | purpose |
//! | --- | --- |
//! | `pages` | the pages for probes, scrapers and operators |
//! | `assets` | the console's static files |
//! | `api` | the JSON API for the console and scripts |
//! | `dev` | the endpoints of `millrace dev` |
//! | `identity` | the identity and permissions of a client |
//! | `logins` | authentication by password, token, session or certificate |
//! | `locality` | whether a client is on the broker's own machine |
//! | `console` | the console's state between requests |
//! | `samples`, `sessions` | samples for rates; login sessions |
//!
//! **Invariant:** only the health probes are served before the broker knows its users and ACLs, or
//! without TLS on an HTTPS port.
//! **Invariant:** requests are dispatched only through the tables that [`routes`] lists.

mod api;
mod assets;
mod console;
mod dev;
mod identity;
mod locality;
mod logins;
mod pages;
mod samples;
mod sessions;

use std::net::TcpListener;
use std::rc::Rc;
use std::sync::Arc;

use hyper::StatusCode;
use millrace_model::ErrorCode;
use millrace_net::http::{self, HttpLimits, HttpRequest, Reply};
use millrace_net::tls::ClientAuth;
use millrace_operations::operations::is_secured;
use millrace_shard::shard::{Shard, ShardRegistry};

use api::Problem;
use assets::CONSOLE;
use console::Console;

/// Returns every route as a method and a path, such as `GET /api/v1/topics/{topic}`.
pub fn routes() -> Vec<String> {
    let pages = pages::paths().chain([CONSOLE]);
    let pages = pages.map(|path| format!("GET {path}"));
    pages.chain(api::routes()).chain(dev::routes()).collect()
}

/// Serves HTTP until the shard stops. `dev` enables the endpoints of `millrace dev`.
pub fn serve(shard: &Rc<Shard>, listener: TcpListener, dev: Option<Arc<ShardRegistry>>) {
    if let Ok(address) = listener.local_addr() {
        shard.set_http_address(address);
    }
    let console = Console::new(shard);
    let limits = HttpLimits {
        // Mutating requests are accepted only under these paths.
        mutable_paths: match dev {
            Some(_) => &[api::ROOT, dev::ROOT],
            None => &[api::ROOT],
        },
        rejection: api::rejection,
        is_probe: pages::is_probe,
        ..HttpLimits::default()
    };
    let task_shard = Rc::clone(shard);
    shard.spawn(async move {
        let identity = move || task_shard.certificates().of_http();
        let handler =
            async move |request: HttpRequest| reply(&console, dev.as_deref(), request).await;
        if let Err(error) = http::serve(listener, limits, identity, handler).await {
            millrace_log::error!(%error, "cannot serve HTTP");
        }
    });
}

async fn reply(console: &Rc<Console>, dev: Option<&ShardRegistry>, request: HttpRequest) -> Reply {
    let shard = &console.shard;
    let is_api = request.path.starts_with(api::ROOT);
    match check_port(shard, &request) {
        Err(problem) if is_api => return problem.into(),
        Err(problem) => return problem.as_text(),
        Ok(()) => {}
    }
    if is_api {
        return console
            .track_cost(api::handle_request(console, request))
            .await;
    }
    if let Some(path) = request.path.strip_prefix(CONSOLE) {
        return match api::check_host(shard, &request) {
            Ok(()) => assets::respond(&request, path).await,
            Err(problem) => problem.as_text(),
        };
    }
    let Some(dev) = dev.filter(|_| request.path.starts_with(dev::ROOT)) else {
        return pages::respond(console, &request).await;
    };
    let guard_result =
        api::check_host(shard, &request).and_then(|()| api::check_origin(shard, &request));
    if let Err(problem) = guard_result {
        return problem.as_text();
    }
    match identity::admit(console, &request).await {
        Ok(_) => dev::respond(dev, &request).await,
        Err(rejection) => rejection,
    }
}

/// Rejects requests that the port does not serve for any user.
fn check_port(shard: &Shard, request: &HttpRequest) -> Result<(), Problem> {
    if pages::is_probe(&request.path) {
        return Ok(());
    }
    if lacks_tls(shard, request) {
        let message = "this port requires HTTPS, except for /healthz and /readyz";
        return Err(Problem::bad_request(message).with_hint("use an https:// URL"));
    }
    // The handshake neither rejects a broker's certificate nor applies a changed setting.
    let client_auth = shard.config().https().map(|https| https.client_auth);
    if request.certificate.is_none() && client_auth == Some(ClientAuth::Required) {
        return Err(logins::unauthenticated("a client certificate is required"));
    }
    if !is_secured(shard) {
        let message =
            "the broker is starting: it has not loaded its users, ACLs and token keys yet";
        let (status, code) = (
            StatusCode::SERVICE_UNAVAILABLE,
            ErrorCode::BrokerNotAvailable,
        );
        return Err(Problem::new(status, code, message).with_hint("see /readyz"));
    }
    Ok(())
}

/// Returns whether a request came in plaintext to an HTTPS port.
fn lacks_tls(shard: &Shard, request: &HttpRequest) -> bool {
    !request.is_encrypted && shard.config().https().is_some()
}
