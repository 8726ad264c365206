//! Opens every long-lived HTTP response, and then ends the client's permission in each way.

use std::time::Duration;

use millrace_client::ProducerRecord;

use super::browser::{Browser, Method, Response};
use super::site::{ALLOW_READ, DENY_READ, Site, TOPIC};
use crate::logins::stored_passwords;
use crate::rig::producer;

/// A topic whose search results and first value exceed the socket buffers, so that their responses
/// are still running while the client does not read.
const LARGE: &str = "orders-large";

const VALUE_LEN: usize = 12 << 20;

/// The number of further records, which is the limit of one search.
const HITS: usize = 500;

struct Streams {
    follow: Response,
    search: Response,
    download: Response,
    range: Response,
}

#[derive(Clone, Copy, Debug)]
enum Revocation {
    DenyRule,
    RuleRemoved,
    PasswordChanged,
    UserDeleted,
    Logout,
    TokenExpired,
}

impl Streams {
    fn open(browser: &Browser) -> Self {
        let value = format!("/api/v1/topics/{LARGE}/records/0/0/value");
        let streams = Self {
            follow: browser.get(&format!("/api/v1/topics/{TOPIC}/follow")),
            search: browser.get(&format!("/api/v1/topics/{LARGE}/search")),
            download: browser.get(&value),
            range: browser.with("range", "bytes=1-").get(&value),
        };
        let responses = [
            &streams.follow,
            &streams.search,
            &streams.download,
            &streams.range,
        ];
        assert_eq!(responses.map(|it| it.status), [200, 200, 200, 206]);
        streams
    }

    /// Checks that all streams end early. Waits for the tail first.
    fn assert_ended(self, code: &str, case: &str) {
        for events in [self.follow.text(), self.search.text()] {
            let (_, last) = events.rsplit_once("event: ").unwrap();
            assert!(
                last.starts_with("error\n") && last.contains(code),
                "{case}: {last:.200}"
            );
            assert!(!events.contains("too late"), "{case}");
        }
        for download in [self.download, self.range] {
            assert!(download.bytes().len() < VALUE_LEN - 1, "{case}");
        }
    }
}

async fn fill(site: &Site) {
    let limit = (2 * VALUE_LEN).to_string();
    let settings = [("max.message.bytes", limit.as_str())];
    site.admin
        .create_topic(LARGE, Some(1), &settings)
        .await
        .unwrap();
    let sender = producer(&site.admin, LARGE).await;
    // Control characters take six bytes each in JSON.
    let small = || ProducerRecord::new(vec![1; 4 << 10]);
    let first = ProducerRecord::new(vec![1; VALUE_LEN]);
    let mut deliveries = Vec::new();
    for record in [first].into_iter().chain((0..HITS).map(|_| small())) {
        deliveries.push(sender.send(record).await.unwrap());
    }
    for delivery in deliveries {
        delivery.await.unwrap();
    }
}

async fn start() -> Site {
    let site = Site::start(|keys, config| {
        keys.enforce_acls(config);
        keys.serve_https(config);
        keys.accept_tokens(config);
    })
    .await;
    fill(&site).await;
    site
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_stream_ends_with_its_permission() {
    const DENIED: &str = "TOPIC_AUTHORIZATION_FAILED";
    const UNKNOWN: &str = "SASL_AUTHENTICATION_FAILED";
    let site = start().await;
    let denied = Method::ALL.map(|method| (method, Revocation::DenyRule, DENIED));
    for (method, revocation, code) in denied.into_iter().chain([
        (Method::Basic, Revocation::RuleRemoved, DENIED),
        (Method::Basic, Revocation::PasswordChanged, UNKNOWN),
        (Method::Basic, Revocation::UserDeleted, UNKNOWN),
        (Method::Session, Revocation::PasswordChanged, UNKNOWN),
        (Method::Session, Revocation::UserDeleted, UNKNOWN),
        (Method::Session, Revocation::Logout, UNKNOWN),
        (Method::Token, Revocation::TokenExpired, UNKNOWN),
    ]) {
        let case = format!("{method:?}-{revocation:?}");
        let principal = method.principal(&case);
        site.admin
            .create_user(&case, stored_passwords(&case), false)
            .await
            .unwrap();
        site.set_acls(&principal, &[ALLOW_READ]).await;
        let browser = match revocation {
            Revocation::TokenExpired => {
                Browser::anonymous(&site).with_token(&site.keys.token(&case, 6))
            }
            _ => Browser::for_user(&site, &case, method),
        };
        let streams = Streams::open(&browser);
        match revocation {
            Revocation::DenyRule => site.set_acls(&principal, &[ALLOW_READ, DENY_READ]).await,
            Revocation::RuleRemoved => site.set_acls(&principal, &[]).await,
            Revocation::PasswordChanged => site
                .admin
                .change_password(&case, stored_passwords("other"))
                .await
                .unwrap(),
            Revocation::UserDeleted => site.admin.delete_user(&case).await.unwrap(),
            Revocation::Logout => assert_eq!(
                browser.send("DELETE /api/v1/session", "").unwrap().status,
                200
            ),
            Revocation::TokenExpired => {
                while browser.get("/api/v1/session").status == 200 {
                    tokio::time::sleep(Duration::from_millis(200)).await;
                }
            }
        }
        site.produce(TOPIC, "too late").await;
        streams.assert_ended(code, &case);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_stream_outlasts_a_change_that_keeps_its_permission() {
    let site = start().await;
    site.set_acls("alice", &[ALLOW_READ]).await;
    let mut streams = Streams::open(&Browser::for_user(&site, "alice", Method::Session));
    streams.follow.skip_to("event: progress");
    site.admin
        .create_user("bob", stored_passwords("bob"), false)
        .await
        .unwrap();
    site.set_acls("bob", &[DENY_READ]).await;
    site.produce(TOPIC, "in time").await;
    streams.follow.skip_to("in time");
    assert_eq!(streams.search.text().matches("event: hit").count(), HITS);
    assert!(streams.download.bytes() == vec![1; VALUE_LEN]);
    assert_eq!(streams.range.bytes().len(), VALUE_LEN - 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_anonymous_stream_ends_with_the_first_user() {
    let site = Site::start(|_, _| {}).await;
    fill(&site).await;
    let streams = Streams::open(&Browser::anonymous(&site));
    site.admin
        .create_user("admin", stored_passwords("admin"), false)
        .await
        .unwrap();
    site.produce(TOPIC, "too late").await;
    streams.assert_ended("SASL_AUTHENTICATION_FAILED", "the first user");
}
