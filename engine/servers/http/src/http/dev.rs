//! The endpoints of `millrace dev` that advance the clock and inject faults.

use std::time::Duration;

use hyper::StatusCode;
use millrace_model::ErrorCode;
use millrace_net::http::{HttpRequest, Method, Reply};
use millrace_shard::clock;
use millrace_shard::faults::{self, Fault, FaultTarget};
use millrace_shard::shard::ShardRegistry;
use serde::{Deserialize, Serialize};

/// The path prefix of these endpoints.
pub(super) const ROOT: &str = "/dev/";

/// The body of `POST /dev/clock`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ClockAdvance {
    advance_ms: u64,
}

/// The body of `POST /dev/fault`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct FaultRequest {
    request: FaultTarget,
    topic: String,
    /// The Kafka name of the error.
    error: String,
    #[serde(default = "once")]
    count: u32,
}

const fn once() -> u32 {
    1
}

/// The state of the broker's clock.
#[derive(Serialize)]
struct Clock {
    /// Milliseconds ahead of the system clock, or of the time at which the clock was frozen.
    ahead_ms: u128,
    /// Milliseconds since 1970.
    now_ms: i64,
}

#[derive(Clone, Copy)]
enum Endpoint {
    Clock,
    AdvanceClock,
    Faults,
    InjectFault,
}

/// The method, path and handler of each route.
const ROUTES: [(&str, &str, Endpoint); 4] = [
    ("GET", "/dev/clock", Endpoint::Clock),
    ("POST", "/dev/clock", Endpoint::AdvanceClock),
    ("GET", "/dev/fault", Endpoint::Faults),
    ("POST", "/dev/fault", Endpoint::InjectFault),
];

/// Returns the method and path of each route.
pub(super) fn routes() -> impl Iterator<Item = String> {
    let routes = ROUTES.into_iter();
    routes.map(|(method, path, _)| format!("{method} {path}"))
}

/// Handles a request under [`ROOT`].
pub(super) async fn respond(registry: &ShardRegistry, request: &HttpRequest) -> Reply {
    let method = if request.method == Method::POST {
        "POST"
    } else {
        "GET"
    };
    let mut routes = ROUTES.into_iter();
    let route =
        routes.find(|(route_method, path, _)| *route_method == method && *path == request.path);
    match route.map(|(.., endpoint)| endpoint) {
        Some(Endpoint::Clock) => clock(),
        Some(Endpoint::AdvanceClock) => advance(registry, &request.body).await,
        Some(Endpoint::Faults) => json(StatusCode::OK, &faults::active()),
        Some(Endpoint::InjectFault) => inject_fault(&request.body),
        None => rejected(
            StatusCode::NOT_FOUND,
            "the available paths are /dev/clock and /dev/fault",
        ),
    }
}

async fn advance(registry: &ShardRegistry, body: &[u8]) -> Reply {
    let advance: ClockAdvance = match serde_json::from_slice(body) {
        Ok(advance) => advance,
        Err(error) => {
            let message = format!(
                "{error}; expected {{\"advance_ms\": 60000}}, a whole number of milliseconds: the clock goes forward only"
            );
            return rejected(StatusCode::BAD_REQUEST, &message);
        }
    };
    match registry
        .advance_clock(Duration::from_millis(advance.advance_ms))
        .await
    {
        true => clock(),
        false => rejected(
            StatusCode::BAD_REQUEST,
            "the clock can be advanced by at most a hundred years in total",
        ),
    }
}

fn inject_fault(body: &[u8]) -> Reply {
    const USAGE: &str = r#"expected {"request": "produce" or "fetch", "topic": "orders", "error": "NOT_LEADER_OR_FOLLOWER", "count": 3}"#;
    let requested: FaultRequest = match serde_json::from_slice(body) {
        Ok(requested) => requested,
        Err(error) => return rejected(StatusCode::BAD_REQUEST, &format!("{error}; {USAGE}")),
    };
    let Some(error) = error_by_name(&requested.error) else {
        let message = format!("`{}` is not a Kafka error code; {USAGE}", requested.error);
        return rejected(StatusCode::BAD_REQUEST, &message);
    };
    let fault = Fault {
        request: requested.request,
        topic: requested.topic,
        error,
        count: requested.count,
    };
    match faults::inject(fault) {
        true => json(StatusCode::OK, &faults::active()),
        false => rejected(
            StatusCode::TOO_MANY_REQUESTS,
            "too many faults; \"count\": 0 removes one",
        ),
    }
}

/// Returns the error code with this name, excluding `NONE`.
fn error_by_name(name: &str) -> Option<ErrorCode> {
    let mut codes = (-1..=i16::from(u8::MAX)).map(ErrorCode::from_i16);
    codes.find(|code| code.name() == name && *code != ErrorCode::None)
}

fn clock() -> Reply {
    let clock = Clock {
        ahead_ms: clock::offset().as_millis(),
        now_ms: clock::timestamp().0,
    };
    json(StatusCode::OK, &clock)
}

fn rejected(status: StatusCode, message: &str) -> Reply {
    json(status, &serde_json::json!({ "error": message }))
}

fn json(status: StatusCode, value: &impl Serialize) -> Reply {
    let mut text = serde_json::to_string(value).expect("all map keys are strings");
    text.push('\n');
    Reply::new(status, "application/json", text)
}
