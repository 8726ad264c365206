//! Tests the client against local servers that redirect, stall or never stop sending.

use std::io::{BufRead as _, BufReader, Read, Write};
use std::net::TcpListener;

use millrace_testkit::certificates::{CertificateAuthority, Expiry};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ServerConfig, ServerConnection, StreamOwned};

use super::*;

/// Long enough for a loaded machine.
const LONG_TIMEOUT: Duration = Duration::from_secs(30);

fn client(timeout: Duration, variables: &[(&'static str, String)]) -> HttpClient {
    let variables = variables.to_vec();
    HttpClient {
        environment: Arc::new(move |name| {
            let found = variables.iter().find(|it| it.0 == name);
            found.map(|it| it.1.clone())
        }),
        ..HttpClient::new(timeout)
    }
}

fn client_with_ca(authority: &CertificateAuthority) -> HttpClient {
    let file = authority.file().display().to_string();
    client(LONG_TIMEOUT, &[("SSL_CERT_FILE", file)])
}

/// Starts a server and returns its URL. `respond` gets the whole request as text.
fn serve(
    authority: Option<&CertificateAuthority>,
    respond: impl Fn(&str, &mut dyn Write) -> io::Result<()> + Send + 'static,
) -> String {
    let tls = authority.map(|authority| {
        let files = authority.issue(&[], Expiry::Future);
        let chain = vec![CertificateDer::from_pem_file(files.certificate).unwrap()];
        let key = PrivateKeyDer::from_pem_file(files.key).unwrap();
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let config = ServerConfig::builder_with_provider(provider);
        let config = config.with_safe_default_protocol_versions().unwrap();
        Arc::new(
            config
                .with_no_client_auth()
                .with_single_cert(chain, key)
                .unwrap(),
        )
    });
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let scheme = if tls.is_some() { "https" } else { "http" };
    let url = format!(
        "{scheme}://localhost:{}",
        listener.local_addr().unwrap().port()
    );
    std::thread::spawn(move || {
        for stream in listener.incoming().map_while(Result::ok) {
            // The client may disconnect at any time.
            let _ = match &tls {
                Some(tls) => {
                    let connection = ServerConnection::new(Arc::clone(tls)).unwrap();
                    exchange(StreamOwned::new(connection, stream), &respond)
                }
                None => exchange(stream, &respond),
            };
        }
    });
    url
}

fn exchange(
    stream: impl Read + Write,
    respond: &impl Fn(&str, &mut dyn Write) -> io::Result<()>,
) -> io::Result<()> {
    let (mut stream, mut request) = (BufReader::new(stream), String::new());
    while stream.read_line(&mut request)? > "\r\n".len() {}
    let len = request
        .lines()
        .find_map(|it| it.strip_prefix("content-length: "));
    let len = len.map_or(0, |len| len.parse().unwrap());
    stream.by_ref().take(len).read_to_string(&mut request)?;
    respond(&request, stream.get_mut())?;
    stream.get_mut().flush()
}

fn reply(out: &mut dyn Write, status: u16, header: &str, body: &str) -> io::Result<()> {
    let len = body.len();
    write!(
        out,
        "HTTP/1.1 {status} X\r\n{header}connection: close\r\ncontent-length: {len}\r\n\r\n{body}"
    )
}

fn serve_redirect(authority: Option<&CertificateAuthority>, status: u16, to: &str) -> String {
    let header = format!("location: {to}\r\n");
    serve(authority, move |_, out| reply(out, status, &header, ""))
}

#[test]
fn a_redirect_may_upgrade_to_https_but_not_downgrade() {
    let authority = CertificateAuthority::new("ours");
    let secure = serve(Some(&authority), |_, out| reply(out, 200, "", "keys"));
    let client = client_with_ca(&authority);
    for status in [301, 302, 303, 307, 308] {
        assert_eq!(
            client
                .get(&serve_redirect(None, status, &secure), 4)
                .unwrap(),
            b"keys"
        );
    }
    let plain = serve(None, |_, out| reply(out, 200, "", "keys"));
    let downgrade = serve_redirect(Some(&authority), 302, &plain);
    for url in [&downgrade, &serve_redirect(None, 302, &downgrade)] {
        let error = client.get(url, 4).unwrap_err();
        assert!(matches!(error, RequestError::Downgrade(_)), "{error}");
    }
}

#[test]
fn loops_bad_locations_and_error_statuses_are_errors() {
    let error = |url: String| client(LONG_TIMEOUT, &[]).get(&url, 4).unwrap_err();
    assert!(matches!(
        error(serve_redirect(None, 302, "/again")),
        RequestError::RedirectLoop(_)
    ));
    assert!(matches!(
        error(serve_redirect(None, 302, "ftp://localhost/")),
        RequestError::Url(_)
    ));
    assert!(matches!(
        error(serve(None, |_, out| reply(out, 302, "", ""))),
        RequestError::Status(302)
    ));
    assert!(matches!(
        error(serve(None, |_, out| reply(out, 503, "", ""))),
        RequestError::Status(503)
    ));
    assert!(matches!(
        error(serve(None, |_, out| out.write_all(b"\0\x01\r\n\r\n"))),
        RequestError::Transport(_)
    ));
}

#[test]
fn an_upload_is_repeated_after_a_redirect_and_credentials_stay_on_the_host() {
    let authority = CertificateAuthority::new("ours");
    let (sender, requests) = flume::unbounded();
    let secure = serve(Some(&authority), move |request, out| {
        sender.send(request.to_owned()).unwrap();
        reply(out, 200, "", "{}")
    });
    let client = client_with_ca(&authority);
    let headers = [("api-key".to_owned(), "secret".to_owned())];
    let plain = serve_redirect(None, 301, &secure);
    client.post(&plain, &headers, b"metrics").unwrap();
    let request = requests.recv().unwrap();
    assert!(
        request.starts_with("POST ") && request.ends_with("metrics"),
        "{request}"
    );
    assert!(request.contains("api-key: secret"), "{request}");

    let other_host = plain.replace("localhost", "127.0.0.1");
    let error = client.post(&other_host, &headers, b"metrics").unwrap_err();
    assert!(matches!(error, RequestError::OtherServer(_)), "{error}");
    assert!(requests.is_empty());
    client.post(&other_host, &[], b"metrics").unwrap();
}

#[test]
fn slow_and_endless_responses_are_aborted() {
    let endless = |start: &'static str, part: &'static str, pause: Duration| {
        serve(None, move |_, out| {
            out.write_all(start.as_bytes())?;
            loop {
                out.write_all(part.as_bytes())?;
                std::thread::sleep(pause);
            }
        })
    };
    let (head, interval) = ("HTTP/1.1 200 OK\r\n\r\n", Duration::from_millis(20));
    let short_timeout = client(Duration::from_millis(200), &[]);
    for (start, part, pause) in [
        ("", "", interval),
        ("HTTP/1.1 200 OK\r\nx: ", "y", interval),
        (head, "x", interval),
        ("", "HTTP/1.1 100 Continue\r\n\r\n", interval),
        (
            "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n0\r\n",
            "x: y\r\n",
            interval,
        ),
    ] {
        let error = short_timeout
            .get(&endless(start, part, pause), 1 << 20)
            .unwrap_err();
        assert!(
            matches!(error, RequestError::Timeout(_)),
            "{start}{part}: {error}"
        );
    }
    let flood = endless(head, "0123456789", Duration::ZERO);
    let error = client(LONG_TIMEOUT, &[]).get(&flood, 1_000).unwrap_err();
    assert!(matches!(error, RequestError::TooLong(1_000)), "{error}");
}

#[test]
fn trust_errors_name_the_fix_and_a_corrected_file_is_reloaded() {
    let (authority, other) = (
        CertificateAuthority::new("ours"),
        CertificateAuthority::new("other"),
    );
    let url = serve(Some(&authority), |_, out| reply(out, 200, "", "keys"));
    let client = client_with_ca(&other);
    let error = client.get(&url, 4).unwrap_err();
    assert!(matches!(error, RequestError::Certificate(_)), "{error}");
    assert!(error.to_string().contains("SSL_CERT_FILE"), "{error}");

    std::fs::write(other.file(), "").unwrap();
    let error = client.get(&url, 4).unwrap_err();
    assert!(matches!(error, RequestError::NoTrustedCa(_)), "{error}");

    let pem = std::fs::read_to_string(authority.file()).unwrap();
    std::fs::write(
        other.file(),
        format!("\u{feff}{}", pem.replace('\n', "\r\n")),
    )
    .unwrap();
    assert_eq!(client.get(&url, 4).unwrap(), b"keys");
}

#[test]
fn a_proxy_gets_the_request_and_is_reported_in_errors() {
    let (sender, requests) = flume::unbounded();
    let proxy = serve(None, move |request, out| {
        sender.send(request.to_owned()).unwrap();
        reply(out, 403, "", "")
    });
    let with_password = proxy.replace("://", "://user:secret@");
    let client = client(LONG_TIMEOUT, &[("HTTP_PROXY", with_password)]);
    let error = client
        .get("http://issuer.invalid/keys", 4)
        .unwrap_err()
        .to_string();
    assert!(
        requests
            .recv()
            .unwrap()
            .starts_with("CONNECT issuer.invalid:80 ")
    );
    assert!(
        error.contains("through the proxy localhost:") && !error.contains("secret"),
        "{error}"
    );
}

#[test]
fn a_server_gets_no_request_before_its_retry_after() {
    for (status, seconds, expected) in [
        (429, "200", 1),
        (503, "200", 1),
        (503, "0", 3),
        (429, "soon", 3),
        (500, "200", 3),
    ] {
        let (sender, requests) = flume::unbounded();
        let url = serve(None, move |_, out| {
            sender.send(()).unwrap();
            reply(out, status, &format!("retry-after: {seconds}\r\n"), "")
        });
        let client = client(LONG_TIMEOUT, &[]);
        for _ in 0..3 {
            let error = client.post(&url, &[], b"metrics").unwrap_err();
            assert!(
                matches!(error, RequestError::Status(it) if it == status),
                "{error}"
            );
        }
        assert_eq!(requests.len(), expected, "{status} with {seconds}");
        let other = serve(None, |_, out| reply(out, 200, "", "text"));
        assert_eq!(client.call(&other, &[], b"form", 10).unwrap(), b"text");
    }
}
