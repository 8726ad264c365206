//! Downloads a schema and the schemas that it references.

use std::collections::HashSet;
use std::fs;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use millrace_model::text::to_utf8;
use millrace_outbound::{HttpClient, RequestError};
use serde::Deserialize;

use crate::{Error, SchemaId, truncated};

/// Timeout of a request. No further reference of a schema is requested after this time either.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum size of a response.
const MAX_RESPONSE_LEN: usize = 1 << 20;

/// Maximum size of a schema together with its references.
const MAX_TOTAL_LEN: usize = 4 << 20;

/// Maximum number of direct and indirect references of a schema.
const MAX_REFERENCES: usize = 256;

/// Maximum size of the credentials file.
const MAX_CREDENTIALS_LEN: u64 = 64 << 10;

/// The name of the requested schema among its references.
const ROOT: &str = "(schema)";

/// A schema and its references, as text.
pub(crate) struct Source {
    /// The registry's `schemaType`.
    pub(crate) kind: String,
    /// Each file follows those that it references, so the requested schema is the last.
    pub(crate) files: Vec<File>,
}

pub(crate) struct File {
    pub(crate) name: String,
    pub(crate) text: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Response {
    schema: String,
    schema_type: Option<String>,
    references: Option<Vec<Reference>>,
}

#[derive(Deserialize)]
struct Reference {
    name: String,
    subject: String,
    version: i32,
}

/// A client of the registry's REST API.
pub(crate) struct Client {
    pub(crate) url: String,
    pub(crate) credentials: Option<PathBuf>,
    http: HttpClient,
}

impl Client {
    pub(crate) fn new(url: &str, credentials: Option<&Path>) -> Self {
        Self {
            url: url.to_owned(),
            credentials: credentials.map(Path::to_owned),
            http: HttpClient::new(TIMEOUT),
        }
    }

    pub(crate) fn download(&self, id: SchemaId, subject: &str) -> Result<Source, Error> {
        let mut download = Download {
            client: self,
            started_at: Instant::now(),
            len: 0,
            seen: HashSet::new(),
            files: Vec::new(),
        };
        let mut root = match id {
            SchemaId::Guid(_) => download.get(&format!("schemas/guids/{id}")),
            // The subject selects the context. Other naming strategies have no such subject.
            SchemaId::Number(_) => {
                match download.get(&format!(
                    "schemas/ids/{id}?subject={}",
                    percent_encode(subject)
                )) {
                    Err(Error::Unknown) => download.get(&format!("schemas/ids/{id}")),
                    response => response,
                }
            }
        }?;
        let kind = root.schema_type.take().unwrap_or_else(|| "AVRO".to_owned());
        if kind != "JSON" {
            download.add(ROOT.to_owned(), root)?;
        }
        Ok(Source {
            kind,
            files: download.files,
        })
    }

    /// Reads the credentials. The file is read for each request, so that it can be replaced.
    pub(crate) fn authorization(&self) -> Result<Option<(String, String)>, String> {
        let Some(path) = &self.credentials else {
            return Ok(None);
        };
        let mut bytes = Vec::new();
        let read = fs::File::open(path)
            .and_then(|file| file.take(MAX_CREDENTIALS_LEN).read_to_end(&mut bytes));
        let len = read.map_err(|error| format!("cannot read the credentials file: {error}"))?;
        let text = String::from_utf8(to_utf8(bytes)).unwrap_or_default();
        let line = text.trim();
        let is_line = (len as u64) < MAX_CREDENTIALS_LEN && !line.contains(char::is_control);
        let value = if is_line && line.starts_with("Bearer ") {
            line.to_owned()
        } else if is_line && line.contains(':') {
            format!("Basic {}", BASE64_STANDARD.encode(line))
        } else {
            return Err(
                "the credentials file must contain one line: `name:password` or `Bearer TOKEN`"
                    .to_owned(),
            );
        };
        Ok(Some(("authorization".to_owned(), value)))
    }
}

struct Download<'a> {
    client: &'a Client,
    started_at: Instant,
    len: usize,
    seen: HashSet<String>,
    files: Vec<File>,
}

impl Download<'_> {
    fn add(&mut self, name: String, response: Response) -> Result<(), Error> {
        for Reference {
            name,
            subject,
            version,
        } in response.references.unwrap_or_default()
        {
            if !self.seen.insert(name.clone()) {
                continue;
            }
            if self.seen.len() > MAX_REFERENCES {
                return Err(Error::Limit("a schema's references"));
            }
            let missing = || Error::schema(format!("version {version} of `{subject}` is missing"));
            // A server would resolve these as relative paths.
            if [".", ".."].contains(&subject.as_str()) || name == ROOT {
                return Err(missing());
            }
            let path = format!(
                "subjects/{}/versions/{version}?deleted=true",
                percent_encode(&subject)
            );
            match self.get(&path) {
                Err(Error::Unknown) => return Err(missing()),
                referenced => self.add(name, referenced?)?,
            }
        }
        self.files.push(File {
            name,
            text: response.schema,
        });
        Ok(())
    }

    fn get(&mut self, path: &str) -> Result<Response, Error> {
        if self.started_at.elapsed() > TIMEOUT {
            return Err(Error::Unavailable(
                RequestError::Timeout(TIMEOUT).to_string(),
            ));
        }
        let client = self.client;
        let url = format!("{}/{path}", client.url.trim_end_matches('/'));
        let header = client.authorization().map_err(Error::Unavailable)?;
        let body = client
            .http
            .get_with(&url, header.as_slice(), MAX_RESPONSE_LEN);
        let body = body.map_err(|error| match error {
            RequestError::Status(404) => Error::Unknown,
            // These concern one schema, so others are still requested.
            RequestError::Status(400 | 403 | 422) | RequestError::TooLong(_) => {
                Error::schema(error)
            }
            _ => Error::Unavailable(truncated(&error.to_string())),
        })?;
        self.len += body.len();
        if self.len > MAX_TOTAL_LEN {
            return Err(Error::Limit("the size of a schema"));
        }
        // The parser's message could disclose the response of a server that is not a registry.
        serde_json::from_slice(&body).map_err(|_| {
            Error::Unavailable("the response is not a schema; check the URL".to_owned())
        })
    }
}

/// Percent-encodes a path segment or a query value.
fn percent_encode(text: &str) -> String {
    let escape = |byte: u8| match byte.is_ascii_alphanumeric() || b"-._".contains(&byte) {
        true => char::from(byte).to_string(),
        false => format!("%{byte:02X}"),
    };
    text.bytes().map(escape).collect()
}
