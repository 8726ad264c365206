//! Requests every route of the HTTP server as each kind of caller.
//!
//! A route must reject anonymous clients and users without permissions, unless this file lists it
//! as an exception. A new route is therefore tested without any change here.

use millrace_client::AccessRule;
use millrace_engine::config::{KafkaListener, ListenerProtocol};
use millrace_http_server::http::routes;
use millrace_net::tls::Password;
use millrace_replication::cluster::{Operation, Permission, ResourceType};
use serde_json::json;

use super::browser::{Browser, Method};
use super::site::{HIDDEN_TOPIC, Keys, Site, TOPIC, VALUE};
use crate::logins::password_of;
use crate::rig::Rig;

const PROBES: [&str; 2] = ["GET /healthz", "GET /readyz"];

/// The other routes that serve anonymous clients.
const PUBLIC: [&str; 7] = [
    "GET /",
    "GET /ui",
    "GET /ui/",
    "GET /api/v1/session",
    "POST /api/v1/session",
    "DELETE /api/v1/session",
    "GET /api/v1/query",
];

/// The routes that serve every user, and omit what the user may not see.
const FILTERED: [&str; 4] = [
    "GET /api/v1/queues",
    "GET /api/v1/delays",
    "GET /api/v1/topics",
    "GET /api/v1/groups",
];

/// The routes that need only the Describe permission on the topic.
const DESCRIBE_ONLY: [&str; 2] = [
    "GET /api/v1/topics/{topic}",
    "GET /api/v1/topics/{topic}/partitions",
];

/// The password of a JAAS user, which no response may contain.
const SECRET: &str = "jaas-secret";

/// Returns all routes, except the changes of `millrace dev`, whose method other brokers reject.
fn all_routes() -> Vec<String> {
    let mut all_routes = routes();
    assert!(all_routes.iter().any(|route| route == "GET /metrics") && all_routes.len() > 40);
    all_routes.retain(|route| !route.starts_with("POST /dev/"));
    all_routes
}

fn is_public(route: &str) -> bool {
    PROBES.contains(&route) || PUBLIC.contains(&route)
}

/// Sends a valid request to a route, and returns the status and the body. `flags` is appended to
/// the query of the API.
fn request(browser: &Browser, route: &str, topic_id: &str, flags: &str) -> (u16, String) {
    let body = match route {
        "POST /api/v1/topics" => json!({"name": "new"}),
        "PATCH /api/v1/topics/{topic}" => json!({"id": topic_id, "partitions": 2}),
        "DELETE /api/v1/topics/{topic}" => json!({"id": topic_id, "name": TOPIC}),
        "POST /api/v1/group/reset" | "POST /api/v1/queue/reset" => {
            json!({"topic": TOPIC, "to": "earliest"})
        }
        "POST /api/v1/users" | "PATCH /api/v1/users" => json!({"name": "new", "password": SECRET}),
        "DELETE /api/v1/users" => json!({"name": "alice"}),
        "POST /api/v1/acls" | "DELETE /api/v1/acls" => json!({
            "principal": "User:alice", "permission": "Allow", "operation": "All", "host": "*",
            "resource_type": "topic", "resource_name": "*", "pattern_type": "literal",
        }),
        _ => json!({}),
    };
    let body = if route.starts_with("GET ") {
        String::new()
    } else {
        body.to_string()
    };
    let mut line = route
        .replace("{topic}", TOPIC)
        .replace("{partition}", "0")
        .replace("{offset}", "0");
    assert!(!line.contains('{'), "{route} needs a sample value");
    if route.contains("/api/") {
        line += &format!("?id=billing{flags}");
    }
    let response = browser.send(&line, &body).unwrap();
    let status = response.status;
    if status == 401 {
        assert!(response.header("www-authenticate").is_some(), "{route}");
    }
    // A tail does not end by itself.
    let is_streaming = status == 200 && route.ends_with("/follow");
    let text = if is_streaming {
        String::new()
    } else {
        response.text()
    };
    assert!(!text.contains(SECRET), "{route}: {text}");
    (status, text)
}

fn assert_no_leak(route: &str, text: &str) {
    assert!(
        !text.contains(VALUE) && !text.contains(HIDDEN_TOPIC),
        "{route}: {text}"
    );
}

fn assert_unauthenticated(browser: &Browser) {
    for route in all_routes() {
        let (status, text) = request(browser, &route, "", "");
        assert_no_leak(&route, &text);
        let is_rejected = [401, 421].contains(&status);
        assert!(
            is_rejected || is_public(&route),
            "{route} with {:?}: {status}",
            browser.headers
        );
        assert!(
            status == 200 || !PROBES.contains(&route.as_str()),
            "{route}: {status}"
        );
    }
}

/// Returns a SASL listener with JAAS users.
fn jaas_listener() -> KafkaListener {
    let bind = vec!["127.0.0.1:0".parse().unwrap()];
    let mut listener = KafkaListener::new("OUTSIDE", ListenerProtocol::SaslPlaintext, bind);
    listener
        .plain_users
        .insert("app".to_owned(), Password::new(SECRET));
    listener
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_route_applies_the_acls_to_every_way_to_log_in() {
    let site = Site::start(|keys, config| {
        keys.enforce_acls(config);
        keys.serve_https(config);
        keys.accept_tokens(config);
        config.named_listeners = vec![jaas_listener()];
    })
    .await;
    let id = site.admin.topic(TOPIC).await.unwrap().id.to_string();
    let anonymous = Browser::anonymous(&site);
    assert_unauthenticated(&anonymous);
    assert_unauthenticated(&anonymous.with_token(&site.keys.token("admin", -600)));
    for method in Method::ALL {
        for may_describe in [false, true] {
            let rules = may_describe.then_some((Permission::Allow, Operation::Describe));
            site.set_acls(&method.principal("alice"), rules.as_slice())
                .await;
            for route in all_routes() {
                // One of the routes ends the session, so each request has its own.
                let (status, text) =
                    request(&Browser::for_user(&site, "alice", method), &route, &id, "");
                assert_no_leak(&route, &text);
                let route = route.as_str();
                let is_served =
                    FILTERED.contains(&route) || may_describe && DESCRIBE_ONLY.contains(&route);
                let expected: &[u16] = match route {
                    _ if is_public(route) => &[200, 400, 404],
                    _ if is_served => &[200],
                    _ => &[403],
                };
                assert!(
                    expected.contains(&status),
                    "{route} by {method:?}: {status} {text}"
                );
            }
        }
        // The same requests succeed with permissions, so the rejections had no other cause.
        for route in all_routes() {
            let admin = Browser::for_user(&site, "admin", method);
            let (status, text) = request(&admin, &route, &id, "&plan");
            let expected = match route.as_str() {
                "POST /api/v1/session" => 400,
                // The broker has no object store.
                "GET /api/v1/storage/topics" => 400,
                route if route.contains("/storage/restore") => 400,
                // The group has no dead-letter topic.
                "GET /api/v1/queue/dead-letters" | "POST /api/v1/queue/redrive" => 400,
                "GET /ui" | "GET /api/v1/queue" | "GET /api/v1/group" | "DELETE /api/v1/group" => {
                    404
                }
                "GET /api/v1/mirror" => 404,
                route if route.contains(" /dev/") => 404,
                _ => 200,
            };
            assert_eq!(status, expected, "{route} by {method:?}: {text}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_route_treats_a_proxy_or_remote_host_as_local() {
    let site = Site::start(|keys, config| {
        config.bootstrap_user.0 = Some(keys.path("admin"));
        config.http_hosts.0 = vec!["console.example.com".to_owned()];
    })
    .await;
    let local = Browser::anonymous(&site);
    assert_eq!(local.get("/metrics").status, 200);
    for (name, value) in [
        ("x-forwarded-for", "203.0.113.7"),
        ("x-forwarded-host", "example.com"),
        ("forwarded", "for=203.0.113.7"),
        ("via", "1.1 proxy"),
        ("host", "other.example"),
        ("host", "console.example.com"),
        ("host", "203.0.113.7:443"),
    ] {
        assert_unauthenticated(&local.with(name, value));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_route_bypasses_a_sasl_listener_without_an_authorizer() {
    let site = Site::start(|_, config| {
        let mut listener = jaas_listener();
        listener
            .plain_users
            .insert("admin".to_owned(), Password::new(password_of("admin")));
        config.named_listeners = vec![listener];
    })
    .await;
    let anonymous = Browser::anonymous(&site);
    assert_unauthenticated(&anonymous);
    let cluster = anonymous
        .with_password("app", SECRET)
        .get("/api/v1/cluster")
        .text();
    let cluster: serde_json::Value = serde_json::from_str(&cluster).unwrap();
    let broker = &cluster["brokers"][0];
    let listener =
        json!({"name": "OUTSIDE", "address": broker["kafka"], "protocol": "SASL_PLAINTEXT"});
    assert_eq!(broker["listeners"], json!([listener]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_probes_are_served_in_plaintext_on_an_https_port() {
    let site = Site::start(Keys::serve_https).await;
    let plaintext = Browser {
        tls: None,
        ..Browser::anonymous(&site)
    };
    for route in all_routes() {
        let (status, text) = request(&plaintext, &route, "", "");
        match PROBES.contains(&route.as_str()) {
            true => assert_eq!(status, 200, "{route}"),
            false => assert!(
                status == 400 && text.contains("requires HTTPS"),
                "{route}: {text}"
            ),
        }
    }
}

#[test]
fn only_the_probes_are_served_before_the_token_keys_are_loaded() {
    let keys = Keys::new();
    std::fs::remove_file(keys.path("jwks.json")).unwrap();
    let rig = Rig::start_with(|config| keys.accept_tokens(config));
    let local = Browser {
        address: rig.broker().http().unwrap(),
        tls: None,
        headers: String::new(),
    };
    for route in all_routes() {
        let expected = if route == "GET /healthz" { 200 } else { 503 };
        assert_eq!(request(&local, &route, "", "").0, expected, "{route}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn latency_pages_apply_topic_acls() {
    const LITERAL: i8 = 3;
    let site = Site::start(|keys, config| {
        keys.enforce_acls(config);
        keys.serve_https(config);
    })
    .await;
    let rules = [
        (ResourceType::Cluster, "kafka-cluster"),
        (ResourceType::Topic, TOPIC),
    ];
    let rules = rules.map(|(resource, name)| AccessRule {
        resource: resource.number(),
        name: name.to_owned(),
        pattern: LITERAL,
        principal: "User:alice".to_owned(),
        host: "*".to_owned(),
        operation: Operation::Describe.number(),
        permission: Permission::Allow.number(),
    });
    site.admin
        .exchange_access_rules(Vec::new(), rules.into())
        .await
        .unwrap();
    let alice = Browser::for_user(&site, "alice", Method::Basic);
    for page in ["/hist", "/history"] {
        let status = |topic| alice.get(&format!("{page}?topic={topic}")).status;
        assert_eq!([TOPIC, HIDDEN_TOPIC].map(status), [200, 404], "{page}");
    }
    for page in ["/slow", "/api/v1/slow"] {
        let response = alice.get(page);
        assert_eq!(response.status, 200, "{page}");
        assert_no_leak(page, &response.text());
    }
}
