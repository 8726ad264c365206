//! Tests the transport and the logins of the HTTP port.

use millrace_net::tls::{ClientAuth, Password};

use super::browser::{Browser, Method};
use super::site::{CERTIFIED_NAME, Keys, Site, TOPIC};
use crate::logins::password_of;

async fn start() -> Site {
    Site::start(|keys, config| {
        keys.enforce_acls(config);
        keys.serve_https(config);
        keys.accept_tokens(config);
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cookies_origins_and_hosts_follow_the_scheme() {
    let site = start().await;
    let (browser, password) = (Browser::anonymous(&site), password_of("admin"));
    let login = browser.log_in("admin", &password);
    assert!(login.header("set-cookie").unwrap().ends_with("; Secure"));
    for (name, value, status) in [
        ("origin", "https://localhost", 200),
        ("origin", "http://localhost", 403),
        ("host", CERTIFIED_NAME, 200),
        ("host", "other.example.com", 421),
    ] {
        assert_eq!(
            browser.with(name, value).log_in("admin", &password).status,
            status,
            "{value}"
        );
    }
    // The cookie's name would reveal a part of the cluster ID.
    let logout = browser.send("DELETE /api/v1/session", "").unwrap();
    assert_eq!((logout.status, logout.header("set-cookie")), (200, None));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_required_certificate_must_come_from_the_ca() {
    let site = Site::start(|keys, config| {
        keys.enforce_acls(config);
        keys.serve_https(config);
        config.http_tls_client_auth = ClientAuth::Required;
    })
    .await;
    let admin = Browser::for_user(&site, "admin", Method::Certificate);
    assert!(
        admin
            .get("/api/v1/session")
            .text()
            .contains(r#""user":"CN=admin""#)
    );
    let foreign = Browser {
        tls: Some(site.keys.client(Some("admin"), &Keys::new())),
        ..admin.clone()
    };
    for rejected in [foreign, Browser::for_user(&site, "admin", Method::Basic)] {
        assert!(rejected.send("GET /metrics", "").is_err());
    }
    // A wrong header does not fall back to the certificate.
    assert_eq!(
        admin.with_password("admin", "wrong").get("/metrics").status,
        401
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_passwords_share_one_limit_of_failures() {
    let site = start().await;
    let others = [Method::Session, Method::Token, Method::Certificate];
    let others = others.map(|method| Browser::for_user(&site, "admin", method));
    let anonymous = Browser::anonymous(&site);
    let attempt = |number: usize, password: &str| match number % 3 {
        0 => anonymous.log_in("admin", password).status,
        1 => {
            anonymous
                .with_password("admin", password)
                .get("/metrics")
                .status
        }
        _ => {
            anonymous
                .with_password("admin", password)
                .get("/api/v1/topics")
                .status
        }
    };
    assert_eq!(
        [0, 1, 2, 3, 4].map(|number| attempt(number, "wrong")),
        [401; 5]
    );
    assert_eq!(
        [0, 1, 2].map(|number| attempt(number, &password_of("admin"))),
        [429; 3]
    );
    assert_eq!(others.map(|it| it.get("/metrics").status), [200; 3]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_session_and_tail_of_a_jaas_user_end_with_its_password() {
    let site = Site::start(|_, config| {
        for user in ["admin", "app"] {
            let password = Password::new(password_of(user));
            config
                .adaptive_listener
                .plain_users
                .insert(user.to_owned(), password);
        }
    })
    .await;
    // The header keeps the client from being exempt as a local one.
    let session = Browser::for_user(&site, "app", Method::Session).with("via", "1.1 proxy");
    let tail = Browser::for_user(&site, "app", Method::Basic)
        .get(&format!("/api/v1/topics/{TOPIC}/follow"));
    assert_eq!((tail.status, session.get("/metrics").status), (200, 200));
    let mut config = site.config.clone();
    config
        .adaptive_listener
        .plain_users
        .insert("app".to_owned(), Password::new("new"));
    site.rig.broker().reconfigure(&config);
    assert!(tail.text().contains("SASL_AUTHENTICATION_FAILED"));
    assert_eq!(session.get("/metrics").status, 401);
}
