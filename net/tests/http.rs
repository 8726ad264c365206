//! Tests that the HTTP server responds, rejects invalid requests and disconnects slow clients.

use crate::support;

use millrace_net::bind_tcp;
use millrace_net::http::{HttpLimits, HttpRequest, Reply, StatusCode, serve};
use millrace_runtime::{Class, RunningShard, sleep, spawn};
use millrace_testkit::poll::eventually_within;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::time::Duration;

/// A server on a shard of its own, until dropped.
struct Server {
    addr: SocketAddr,
    stop: Option<flume::Sender<()>>,
    shard: Option<RunningShard<()>>,
}

const LARGE_BODY_LEN: usize = 4 << 20;

async fn pages(
    HttpRequest {
        path,
        query,
        accept,
        body,
        ..
    }: HttpRequest,
) -> Reply {
    match path.as_str() {
        "/metrics" => Reply::text(StatusCode::OK, "a_counter 1\n"),
        "/slow" => {
            sleep(Duration::from_millis(50)).await;
            Reply::text(StatusCode::OK, "at last\n")
        }
        "/accept" => Reply::text(StatusCode::OK, format!("takes {accept}\n")),
        "/query" => Reply::text(StatusCode::OK, format!("asked for {query}\n")),
        "/long" => Reply::text(StatusCode::OK, vec![b'x'; LARGE_BODY_LEN]),
        "/change/echo" => Reply::text(StatusCode::OK, body).with("x-length", "told"),
        "/stream" => {
            let pieces = futures_lite::stream::unfold(0, |number| async move {
                sleep(Duration::from_millis(1)).await;
                (number < 3).then(|| (format!("piece {number}\n").into(), number + 1))
            });
            Reply::streamed("text/event-stream", pieces)
        }
        _ => Reply::not_found(),
    }
}

fn mutable_limits() -> HttpLimits {
    HttpLimits {
        mutable_paths: &["/change/"],
        body_timeout: Duration::from_millis(200),
        ..HttpLimits::default()
    }
}

impl Server {
    fn start(limits: HttpLimits) -> Self {
        let listener = bind_tcp((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
        let addr = listener.local_addr().unwrap();
        let (stop, stopped) = flume::bounded::<()>(0);
        let serving = move || async move {
            let _serving = spawn(Class::Foreground, serve(listener, limits, || None, pages));
            stopped.recv_async().await.ok();
        };
        let shard = support::start("http", serving);
        Self {
            addr,
            stop: Some(stop),
            shard: Some(shard),
        }
    }

    fn connect(&self) -> TcpStream {
        TcpStream::connect(self.addr).unwrap()
    }

    /// Sends `request` and reads until the server closes.
    fn call(&self, request: &str) -> String {
        let mut stream = self.connect();
        stream.write_all(request.as_bytes()).unwrap();
        read_all(&mut stream)
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.stop.take();
        self.shard.take().unwrap().join().unwrap();
    }
}

/// Reads until the server closes or resets the connection.
fn read_all(stream: &mut TcpStream) -> String {
    let mut bytes = Vec::new();
    stream.read_to_end(&mut bytes).ok();
    String::from_utf8(bytes).unwrap()
}

#[test]
fn pages_are_served() {
    let server = Server::start(HttpLimits::default());
    let response = server.call("GET /metrics?x=1 HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n");
    assert!(response.starts_with("HTTP/1.1 200 OK\r\n"), "{response}");
    assert!(response.contains("content-length: 12\r\n"), "{response}");
    assert!(response.ends_with("\r\n\r\na_counter 1\n"), "{response}");
    let response = server.call("GET /slow HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n");
    assert!(response.ends_with("\r\n\r\nat last\n"), "{response}");
    let response = server.call("GET /query?x=1&y HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n");
    assert!(response.ends_with("asked for x=1&y\n"), "{response}");
    let accept = "accept: text/plain;q=0.5\r\nAccept: */*";
    let request =
        format!("GET /accept HTTP/1.1\r\nhost: a\r\n{accept}\r\nconnection: close\r\n\r\n");
    let response = server.call(&request);
    assert!(
        response.ends_with("takes text/plain;q=0.5,*/*\n"),
        "{response}"
    );
    let response = server.call("GET /long HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n");
    assert!(response.len() > LARGE_BODY_LEN);
}

#[test]
fn head_has_no_body() {
    let server = Server::start(HttpLimits::default());
    let response = server.call("HEAD /metrics HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n");
    assert!(response.starts_with("HTTP/1.1 200 OK\r\n"), "{response}");
    assert!(response.contains("content-length: 12\r\n"), "{response}");
    assert!(response.ends_with("\r\n\r\n"), "{response}");
}

#[test]
fn one_connection_carries_many_requests() {
    let server = Server::start(HttpLimits::default());
    let request = "GET /metrics HTTP/1.1\r\nhost: a\r\n\r\n";
    let last = "GET /metrics HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n";
    let response = server.call(&format!("{}{last}", request.repeat(9)));
    assert_eq!(
        response.matches("HTTP/1.1 200 OK").count(),
        10,
        "{response}"
    );
}

#[test]
fn unsupported_requests_are_rejected() {
    let server = Server::start(HttpLimits::default());
    let end = "host: a\r\nconnection: close\r\n\r\n";
    let response = server.call(&format!("GET /elsewhere HTTP/1.1\r\n{end}"));
    assert!(response.starts_with("HTTP/1.1 404 "), "{response}");
    for method in ["POST", "PUT", "DELETE", "OPTIONS", "PATCH", "NONSENSE"] {
        let response = server.call(&format!("{method} /metrics HTTP/1.1\r\n{end}"));
        assert!(
            response.starts_with("HTTP/1.1 405 "),
            "{method}: {response}"
        );
        assert!(
            response.contains("allow: GET, HEAD\r\n"),
            "{method}: {response}"
        );
    }
}

#[test]
fn request_bodies_are_limited_by_path_and_length() {
    let server = Server::start(mutable_limits());
    let post = |path: &str, len: usize, body: &str| {
        let head = format!("host: a\r\nconnection: close\r\ncontent-length: {len}\r\n\r\n");
        server.call(&format!("POST {path} HTTP/1.1\r\n{head}{body}"))
    };
    let response = post("/change/echo", 5, "hello");
    assert!(response.starts_with("HTTP/1.1 200 "), "{response}");
    assert!(response.contains("x-length: told\r\n"), "{response}");
    assert!(response.ends_with("\r\n\r\nhello"), "{response}");
    assert!(post("/metrics", 5, "hello").starts_with("HTTP/1.1 405 "));
    let response = post("/change/echo", 1 << 20, "");
    assert!(response.starts_with("HTTP/1.1 413 "), "{response}");
    // A body without a declared length.
    let chunk = format!("{:x}\r\n{}\r\n0\r\n\r\n", 70_000, "x".repeat(70_000));
    let head = "host: a\r\nconnection: close\r\ntransfer-encoding: chunked\r\n\r\n";
    let response = server.call(&format!("PATCH /change/echo HTTP/1.1\r\n{head}{chunk}"));
    assert!(response.starts_with("HTTP/1.1 413 "), "{response}");
    let response = post("/change/echo", 6, "hello");
    assert!(response.starts_with("HTTP/1.1 408 "), "{response}");
}

#[test]
fn a_response_body_can_be_streamed() {
    let server = Server::start(HttpLimits::default());
    let response = server.call("GET /stream HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n");
    assert!(
        response.contains("transfer-encoding: chunked"),
        "{response}"
    );
    for piece in ["piece 0\n", "piece 1\n", "piece 2\n"] {
        assert!(response.contains(piece), "{response}");
    }
}

#[test]
fn bad_requests_are_rejected() {
    let server = Server::start(HttpLimits::default());
    for request in [
        "nonsense\r\n\r\n",
        "GET\r\n\r\n",
        "\0\0\0\0",
        "GET / HTTP/9.9\r\n\r\n",
    ] {
        let response = server.call(request);
        assert!(
            response.is_empty() || response.starts_with("HTTP/1.1 4"),
            "{request:?}: {response}"
        );
    }
    let long_header = format!("GET / HTTP/1.1\r\nx: {}\r\n\r\n", "y".repeat(80_000));
    let response = server.call(&long_header);
    assert!(
        response.is_empty() || response.starts_with("HTTP/1.1 431 "),
        "{response}"
    );
    let many_headers = format!("GET / HTTP/1.1\r\n{}\r\n", "a: b\r\n".repeat(200));
    let response = server.call(&many_headers);
    assert!(
        response.is_empty() || response.starts_with("HTTP/1.1 431 "),
        "{response}"
    );
    let response = server.call("GET /metrics HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n");
    assert!(response.starts_with("HTTP/1.1 200 OK\r\n"), "{response}");
}

#[test]
fn a_slow_request_times_out() {
    let head_timeout = Duration::from_millis(200);
    let server = Server::start(HttpLimits {
        head_timeout,
        ..HttpLimits::default()
    });
    let mut stream = server.connect();
    let mut reader = stream.try_clone().unwrap();
    let slow_client = std::thread::spawn(move || {
        for byte in b"GET /metrics HTTP/1.1\r\nhost: "
            .iter()
            .chain(std::iter::repeat(&b'x'))
        {
            if stream.write_all(&[*byte]).is_err() {
                return;
            }
            std::thread::sleep(Duration::from_millis(20));
        }
    });
    let response = read_all(&mut reader);
    assert!(!response.contains("200 OK"), "{response}");
    slow_client.join().unwrap();
}

#[test]
fn an_idle_client_is_disconnected() {
    let idle_timeout = Duration::from_millis(100);
    let limits = HttpLimits {
        idle_timeout,
        ..HttpLimits::default()
    };
    let server = Server::start(limits);
    assert_eq!(read_all(&mut server.connect()), "");
}

#[test]
fn a_client_that_does_not_read_is_disconnected() {
    let idle_timeout = Duration::from_millis(100);
    let limits = HttpLimits {
        connections: 1,
        idle_timeout,
        ..HttpLimits::default()
    };
    let server = Server::start(limits);
    let mut stream = server.connect();
    let request = "GET /long HTTP/1.1\r\nhost: a\r\n\r\n".repeat(4);
    stream.write_all(request.as_bytes()).unwrap();
    // The slot is freed for the next client, although this one still does not read.
    eventually_within(support::TIMEOUT, "a free slot", || {
        let response = server.call("GET /metrics HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n");
        response.contains("200 OK")
    });
}

#[test]
fn only_probes_are_served_over_the_connection_limit() {
    let server = Server::start(HttpLimits {
        connections: 2,
        is_probe: |path| path == "/long",
        head_timeout: Duration::from_secs(600),
        ..HttpLimits::default()
    });
    let mut connections: Vec<_> = (0..100).map(|_| server.connect()).collect();
    let probe = server.call("HEAD /long HTTP/1.1\r\nhost: a\r\n\r\n");
    assert!(probe.starts_with("HTTP/1.1 200 "), "{probe}");
    assert_eq!(
        connections[2].read(&mut [0]).unwrap(),
        0,
        "the oldest one is closed"
    );
    let response = server.call("GET /metrics HTTP/1.1\r\nhost: a\r\n\r\n");
    assert!(response.starts_with("HTTP/1.1 503 "), "{response}");
    drop(connections);
    eventually_within(support::TIMEOUT, "a free slot", || {
        let response = server.call("GET /metrics HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n");
        response.contains("200 OK")
    });
}
