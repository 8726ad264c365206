//! A server with the single-object requests of S3, GCS and Azure. It never lists, and answers
//! a bulk delete with an empty result.

use std::collections::BTreeMap;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::time::Instant;

#[derive(Default)]
pub(crate) struct Mock {
    /// A header that the server ignores.
    pub(crate) ignored_header: &'static str,
    /// Requests that contain the text fail with the status and code, and are quoted in the body.
    pub(crate) failure: Option<(&'static str, u16, &'static str)>,
    /// If set, a second write of a path within a second is throttled.
    pub(crate) last_writes: Option<BTreeMap<String, Instant>>,
    /// The version and contents of each path.
    pub(crate) objects: BTreeMap<String, (u32, String)>,
}

impl Mock {
    /// Starts the server and returns its endpoint.
    pub(crate) fn start(self) -> (String, Arc<Mutex<Self>>) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        let mock = Arc::new(Mutex::new(self));
        let shared = Arc::clone(&mock);
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let mock = Arc::clone(&shared);
                std::thread::spawn(move || serve(&stream, &mock));
            }
        });
        (endpoint, mock)
    }

    /// Returns the status, headers and body.
    fn respond(&mut self, head: &str, body: String) -> (u16, String, String) {
        let plain = |status, body: &str| (status, String::new(), body.to_owned());
        if let Some((_, status, code)) = self.failure.filter(|it| head.contains(it.0)) {
            return plain(status, &format!("<Error><Code>{code}</Code>{head}</Error>"));
        }
        let path = head.split([' ', '?']).nth(1).unwrap().replace("%2F", "/");
        let header = |name| header(head, name).filter(|_| name != self.ignored_header);
        if head.starts_with("POST") || head.contains("delimiter=") {
            return plain(200, "<Result></Result>");
        }
        if head.starts_with("DELETE") {
            self.objects.remove(&path);
            return plain(204, "");
        }
        if head.starts_with("PUT") {
            let last = self
                .last_writes
                .as_mut()
                .and_then(|it| it.insert(path.clone(), Instant::now()));
            if last.is_some_and(|it| it.elapsed().as_secs() == 0) {
                return plain(429, "");
            }
            let version = self.objects.get(&path).map_or(0, |it| it.0);
            let expected = header("if-match").or(header("x-goog-if-generation-match"));
            let expected = expected.or(header("if-none-match").and(Some("0")));
            if expected.is_some_and(|it| it != version.to_string()) {
                return plain(412, "");
            }
            self.objects.insert(path.clone(), (version + 1, body));
        }
        let Some((version, text)) = self.objects.get(&path) else {
            return plain(404, "");
        };
        let headers = format!(
            "etag: {version}\r\nx-goog-generation: {version}\r\nlast-modified: Thu, 01 Jan 2026 00:00:00 GMT\r\n"
        );
        let Some((first, last)) =
            header("range").and_then(|it| it["bytes=".len()..].split_once('-'))
        else {
            return (200, headers, text.clone());
        };
        let (first, last) = (
            first.parse().unwrap(),
            (text.len() - 1).min(last.parse().unwrap()),
        );
        let headers = format!(
            "{headers}content-range: bytes {first}-{last}/{}\r\n",
            text.len()
        );
        text.get(first..=last)
            .map_or(plain(416, ""), |part| (206, headers, part.to_owned()))
    }
}

fn serve(mut stream: &TcpStream, mock: &Mutex<Mock>) -> io::Result<()> {
    let (mut reader, mut head, mut body) = (BufReader::new(stream), String::new(), String::new());
    while !head.ends_with("\r\n\r\n") {
        if reader.read_line(&mut head)? == 0 {
            return Ok(());
        }
    }
    let len = header(&head, "content-length").map_or(0, |it| it.parse().unwrap());
    reader.take(len).read_to_string(&mut body)?;
    let (status, headers, body) = mock.lock().unwrap().respond(&head, body);
    let len = body.len();
    write!(
        stream,
        "HTTP/1.1 {status} \r\n{headers}connection: close\r\ncontent-length: {len}\r\n\r\n{body}"
    )
}

fn header<'a>(head: &'a str, name: &str) -> Option<&'a str> {
    head.lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
}
