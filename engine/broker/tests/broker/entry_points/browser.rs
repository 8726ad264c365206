//! An HTTP client with one of the ways to authenticate.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::SocketAddr;
use std::sync::Arc;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use rustls::ClientConfig;
use serde_json::json;

use super::site::{Connection, Site, connect};
use crate::logins::password_of;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Method {
    Basic,
    Session,
    Token,
    Certificate,
}

impl Method {
    pub(super) const ALL: [Self; 4] = [Self::Basic, Self::Session, Self::Token, Self::Certificate];

    /// Returns the name that ACLs use for a user who authenticates this way.
    pub(super) fn principal(self, user: &str) -> String {
        match self {
            Self::Certificate => format!("CN={user}"),
            _ => user.to_owned(),
        }
    }
}

#[derive(Clone)]
pub(super) struct Browser {
    pub(super) address: SocketAddr,
    pub(super) tls: Option<Arc<ClientConfig>>,
    pub(super) headers: String,
}

/// A response whose body has not been read yet.
pub(super) struct Response {
    pub(super) status: u16,
    head: String,
    body: BufReader<Box<dyn Connection>>,
}

impl Browser {
    /// Creates a client without credentials, which uses TLS if the broker does.
    pub(super) fn anonymous(site: &Site) -> Self {
        Self {
            address: site.rig.broker().http().unwrap(),
            tls: site
                .config
                .http_tls
                .then(|| site.keys.client(None, &site.keys)),
            headers: String::new(),
        }
    }

    pub(super) fn for_user(site: &Site, user: &str, method: Method) -> Self {
        let browser = Self::anonymous(site);
        match method {
            Method::Basic => browser.with_password(user, &password_of(user)),
            Method::Token => browser.with_token(&site.keys.token(user, 3_600)),
            Method::Certificate => Self {
                tls: Some(site.keys.client(Some(user), &site.keys)),
                ..browser
            },
            Method::Session => {
                let login = browser.log_in(user, &password_of(user));
                let cookie = login.header("set-cookie").unwrap().split(';').next();
                browser.with("cookie", cookie.unwrap())
            }
        }
    }

    pub(super) fn with(&self, name: &str, value: &str) -> Self {
        Self {
            headers: format!("{}{name}: {value}\r\n", self.headers),
            ..self.clone()
        }
    }

    pub(super) fn with_password(&self, user: &str, password: &str) -> Self {
        let encoded = BASE64_STANDARD.encode(format!("{user}:{password}"));
        self.with("authorization", &format!("Basic {encoded}"))
    }

    pub(super) fn with_token(&self, token: &str) -> Self {
        self.with("authorization", &format!("Bearer {token}"))
    }

    pub(super) fn log_in(&self, user: &str, password: &str) -> Response {
        let form = json!({"user": user, "password": password});
        self.send("POST /api/v1/session", &form.to_string())
            .unwrap()
    }

    pub(super) fn get(&self, path: &str) -> Response {
        self.send(&format!("GET {path}"), "").unwrap()
    }

    /// Sends a request, given as its method and path, and reads the head of the response.
    pub(super) fn send(&self, line: &str, body: &str) -> io::Result<Response> {
        let (headers, len) = (&self.headers, body.len());
        let host = match headers.lines().any(|line| line.starts_with("host:")) {
            true => "",
            false => "host: localhost\r\n",
        };
        let request = format!(
            "{line} HTTP/1.1\r\n{host}{headers}content-type: application/json\r\nx-millrace: 1\r\n\
             content-length: {len}\r\nconnection: close\r\n\r\n{body}"
        );
        let mut connection = connect(self.address, self.tls.as_ref());
        connection.write_all(request.as_bytes())?;
        let (mut head, mut body) = (String::new(), BufReader::new(connection));
        while !head.ends_with("\r\n\r\n") {
            if body.read_line(&mut head)? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        let status = head[9..12].parse().unwrap();
        Ok(Response { status, head, body })
    }
}

impl Response {
    pub(super) fn header(&self, name: &str) -> Option<&str> {
        let mut lines = self.head.lines();
        lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
    }

    /// Reads the body up to the first line that contains `text`.
    pub(super) fn skip_to(&mut self, text: &str) {
        let mut lines = (&mut self.body).lines();
        assert!(
            lines.any(|line| line.unwrap().contains(text)),
            "the body ends before `{text}`"
        );
    }

    /// Reads until the broker closes the connection. Chunk headers are not removed.
    pub(super) fn bytes(mut self) -> Vec<u8> {
        let mut bytes = Vec::new();
        if let Err(error) = self.body.read_to_end(&mut bytes) {
            // An aborted response ends without TLS's `close_notify`.
            assert_eq!(error.kind(), io::ErrorKind::UnexpectedEof, "{error}");
        }
        bytes
    }

    pub(super) fn text(self) -> String {
        String::from_utf8_lossy(&self.bytes()).into_owned()
    }
}
