//! Connects `millctl` to a broker, verifies its certificate, and maps client errors to exit codes.

use std::ffi::OsString;
use std::io::{self, IsTerminal as _};
use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::parser::ValueSource;
use clap::{ArgMatches, Args};
use millrace_client::{Client, ClientBuilder, ClientError, Credentials, Trust};
use millrace_model::text::{hex, unhex};
use millrace_model::{BrokerId, ErrorCode};

use super::exit::{Exit, Failure};
use super::output::note;
use super::time::parse_seconds;
use super::trust::Pins;

/// Environment variable that overrides the path of the known brokers file.
const KNOWN_BROKERS_VARIABLE: &str = "MILLRACE_KNOWN_BROKERS";

/// Environment variable with the broker address, used if no option sets it.
const BROKER_VARIABLE: &str = "MILLRACE_BROKER";

/// Environment variable with the file of trusted certificates, used if no option sets it.
const CA_VARIABLE: &str = "MILLRACE_CA";

/// Timeout for checking whether an unresponsive address accepts TCP connections.
const TCP_PROBE_TIMEOUT: Duration = Duration::from_millis(200);

/// Timeout for a handshake, unless --timeout is shorter.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Timeout for a broker that may well be down.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// Time for which a connection is attempted again, because the broker may be starting.
const STARTUP_WAIT: Duration = Duration::from_secs(5);

/// Delay between those attempts.
const STARTUP_BACKOFF: Duration = Duration::from_millis(100);

/// Ports that are often mistaken for the native protocol's, with their descriptions.
const OTHER_PORTS: [(u16, &str); 2] = [(9092, "the Kafka port"), (9645, "the HTTP port")];

/// Options for connecting to a broker and verifying it.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Connection")]
pub struct BrokerOptions {
    /// The broker, as host:port. The default port is 9644.
    ///
    /// For a cluster, give a comma-separated list. The first broker that responds is used to
    /// discover the others. If none responds, millctl keeps trying for 5 seconds, or for a shorter
    /// --timeout, because a broker may be starting.
    #[arg(long, global = true, value_name = "ADDR[,..]", env = BROKER_VARIABLE)]
    #[arg(default_value = "127.0.0.1:9644")]
    broker: String,

    /// Trust only the certificates in this PEM file and those signed by a CA in it.
    ///
    /// The file can also be set with MILLRACE_CA. If neither is set and neither --fingerprint nor
    /// --system-ca is given, a broker's first certificate is pinned in
    /// ~/.config/millrace/known_brokers (or the file in MILLRACE_KNOWN_BROKERS), and a different one
    /// is rejected later. `millctl trust forget` removes the pin. A broker that you run on this
    /// machine may change its certificate.
    #[arg(
        long,
        global = true,
        value_name = "FILE",
        conflicts_with = "fingerprint"
    )]
    ca: Option<PathBuf>,

    /// Trust only the certificate with this SHA-256 fingerprint (64 hexadecimal digits).
    #[arg(long, global = true, value_name = "HEX", value_parser = parse_fingerprint)]
    fingerprint: Option<Fingerprint>,

    /// Trust the CAs of the system, or those in SSL_CERT_FILE and SSL_CERT_DIR, and verify host names.
    #[arg(long, global = true, conflicts_with_all = ["ca", "fingerprint"])]
    system_ca: bool,

    /// Present the client certificate in this PEM file, followed by its chain.
    ///
    /// The certificate identifies the user, unless another option gives a password or a token.
    #[arg(long, global = true, value_name = "FILE")]
    client_cert: Option<PathBuf>,

    /// The PEM file with the unencrypted key of --client-cert, if that file does not contain it.
    #[arg(long, global = true, value_name = "FILE", requires = "client_cert")]
    client_key: Option<PathBuf>,

    /// Log in with the OAuth token in this file, which is read again before the token expires.
    #[arg(long, global = true, value_name = "FILE")]
    #[arg(conflicts_with_all = ["credentials", "delegation_token"])]
    token_file: Option<PathBuf>,

    /// Log in with the id:hmac of a delegation token in this file, which must be readable only by you.
    #[arg(
        long,
        global = true,
        value_name = "FILE",
        conflicts_with = "credentials"
    )]
    delegation_token: Option<PathBuf>,

    /// Log in with the name:password in this file, which must be readable only by you.
    ///
    /// The file can also be set with MILLRACE_CREDENTIALS. Otherwise MILLRACE_USER and
    /// MILLRACE_PASSWORD are used.
    #[arg(long, global = true, value_name = "FILE")]
    credentials: Option<PathBuf>,

    /// Request timeout, in seconds or with a unit, such as 30 or 5m. During a failover, requests are
    /// repeated for this long.
    // Whole seconds, because subcommands override this with an option of the same name and type.
    #[arg(long, global = true, value_name = "SECONDS", default_value = "30")]
    #[arg(value_parser = parse_timeout)]
    timeout: u64,

    /// The source of the broker address.
    #[arg(skip)]
    source: Source,
}

/// The source of the broker address.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Source {
    #[default]
    BuiltIn,
    Environment,
    Option,
}

/// A certificate's SHA-256 fingerprint. It is a newtype because `clap` treats an array as a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Fingerprint([u8; 32]);

impl BrokerOptions {
    /// Records where the broker address came from, for error messages.
    pub(super) fn record_sources(&mut self, matches: &ArgMatches) {
        self.source = match matches.value_source("broker") {
            Some(ValueSource::EnvVariable) => Source::Environment,
            Some(ValueSource::CommandLine) => Source::Option,
            _ => Source::BuiltIn,
        };
    }

    /// Connects to the first broker that responds.
    ///
    /// # Errors
    /// The most informative error if no broker can be resolved, reached or trusted.
    pub async fn connect(&self) -> Result<Client, Failure> {
        if self.source == Source::Environment && self.broker.trim().is_empty() {
            return Err(Failure::usage(format!(
                "{BROKER_VARIABLE} is set but empty: set it to host:port, or unset it to use the \
                 broker on this machine"
            )));
        }
        let timeout = Duration::from_secs(self.timeout);
        let (builder, pins) = (self.builder(&self.broker, timeout)?, self.pins());
        let client = self.connect_during_startup(builder, timeout).await;
        let client = client.map_err(|error| self.connection_failure(&error))?;
        pins.report_changes();
        Ok(client)
    }

    /// Makes one short attempt to connect to one address. Returns `None` if nothing responds.
    pub(super) async fn probe(&self, address: &str) -> Option<Result<Client, ClientError>> {
        match self.builder(address, PROBE_TIMEOUT).ok()?.connect().await {
            Err(
                ClientError::Connect { .. }
                | ClientError::UnknownHost { .. }
                | ClientError::Disconnected { .. }
                | ClientError::TimedOut { .. },
            ) => None,
            result => Some(result),
        }
    }

    fn builder(&self, brokers: &str, timeout: Duration) -> Result<ClientBuilder, Failure> {
        let mut builder = Client::builder(brokers)
            .request_timeout(timeout)
            .connect_timeout(CONNECT_TIMEOUT.min(timeout));
        if let Some(trust) = self.trust()? {
            builder = builder.trust(trust);
        }
        if let Some(certificate) = &self.client_cert {
            builder =
                builder.certificate(certificate, self.client_key.as_ref().unwrap_or(certificate));
        }
        if let Some(file) = &self.token_file {
            builder = builder.token_file(file);
        }
        if let Some(credentials) = self.credentials()? {
            builder = builder.credentials(credentials);
        }
        Ok(builder)
    }

    async fn connect_during_startup(
        &self,
        builder: ClientBuilder,
        timeout: Duration,
    ) -> Result<Client, ClientError> {
        let wait = STARTUP_WAIT.min(timeout);
        let deadline = Instant::now() + wait;
        let mut should_report = io::stderr().is_terminal();
        loop {
            match builder.clone().connect().await {
                Err(ClientError::Connect { .. }) if Instant::now() < deadline => {}
                result => return result,
            }
            if std::mem::take(&mut should_report) {
                note(&format!(
                    "waiting up to {wait:?} for a broker at {}",
                    self.broker
                ));
            }
            tokio::time::sleep(STARTUP_BACKOFF).await;
        }
    }

    /// Returns the user's credentials, if any. An option for another method overrides the environment.
    fn credentials(&self) -> Result<Option<Credentials>, Failure> {
        let credentials = match (&self.credentials, &self.delegation_token) {
            (Some(file), _) => Credentials::from_file(file).map(Some),
            (None, Some(file)) => Credentials::delegation_token_from_file(file).map(Some),
            _ if self.token_file.is_some() || self.client_cert.is_some() => Ok(None),
            _ => Credentials::from_environment(),
        };
        credentials.map_err(|error| failure(&error))
    }

    /// Returns the broker list as given.
    pub(super) fn broker_list(&self) -> &str {
        &self.broker
    }

    /// Returns the arguments that give another `millctl` the same trust, credentials and timeout.
    pub(super) fn arguments(&self) -> Vec<OsString> {
        let timeout = self.timeout.to_string();
        let mut arguments: Vec<OsString> = vec!["--timeout".into(), timeout.into()];
        for (option, file) in [
            ("--ca", &self.ca),
            ("--credentials", &self.credentials),
            ("--client-cert", &self.client_cert),
            ("--client-key", &self.client_key),
            ("--token-file", &self.token_file),
            ("--delegation-token", &self.delegation_token),
        ] {
            if let Some(file) = file {
                arguments.extend([option.into(), file.into()]);
            }
        }
        if self.system_ca {
            arguments.push("--system-ca".into());
        }
        if let Some(Fingerprint(fingerprint)) = &self.fingerprint {
            arguments.extend(["--fingerprint".into(), hex(fingerprint).into()]);
        }
        arguments
    }

    /// Returns the currently pinned certificates.
    pub(super) fn pins(&self) -> Pins {
        match self.trust() {
            Ok(Some(Trust::FirstUse(file))) => Pins::load(Some(file)),
            _ => Pins::load(None),
        }
    }

    /// Returns `None` for the CAs of the system.
    fn trust(&self) -> Result<Option<Trust>, Failure> {
        if self.system_ca {
            return Ok(None);
        }
        let file = self.ca.clone().or_else(|| variable(CA_VARIABLE));
        Ok(Some(match (self.fingerprint, file) {
            (Some(Fingerprint(fingerprint)), _) => Trust::Fingerprint(fingerprint),
            (None, Some(file)) => Trust::File(file),
            (None, None) => Trust::FirstUse(known_brokers_file()?),
        }))
    }

    /// Explains a connection failure and suggests a fix. The usual cause is a wrong address.
    fn connection_failure(&self, error: &ClientError) -> Failure {
        let ClientError::Connect { broker, .. } = error else {
            return failure(error);
        };
        let other = OTHER_PORTS.iter().find(|(port, _)| *port == broker.port());
        let port = match other {
            Some((port, description)) => {
                let native = SocketAddr::new(broker.ip(), millrace_wire::DEFAULT_PORT);
                format!(
                    " {port} is {description}; the native port is 9644, as in --broker {native}."
                )
            }
            None if TcpStream::connect_timeout(broker, TCP_PROBE_TIMEOUT).is_ok() => {
                " That port accepts TCP connections, so it may be a broker's Kafka or HTTP port. \
                 Use the native address, which follows `quic=` in the line that the broker \
                 prints at startup."
                    .to_owned()
            }
            None => String::new(),
        };
        let source = match self.source {
            Source::Environment => {
                format!(
                    " The address comes from {BROKER_VARIABLE}: change or unset it, or use --broker."
                )
            }
            Source::BuiltIn => {
                format!(
                    " Run `millrace` to start a broker there, or select another with --broker or \
                     {BROKER_VARIABLE}."
                )
            }
            Source::Option => String::new(),
        };
        let error = error.to_string();
        let end = if error.ends_with('?') { "" } else { "." };
        let message = format!("{error}{end}{port}{source}");
        Failure::new(Exit::Connection, message)
    }
}

/// Returns the path in an environment variable, unless it is unset or empty.
fn variable(name: &str) -> Option<PathBuf> {
    let value = std::env::var_os(name).filter(|value| !value.is_empty())?;
    Some(value.into())
}

/// Returns the path of the file of certificates trusted on first use.
pub(super) fn known_brokers_file() -> Result<PathBuf, Failure> {
    let in_folder =
        |name, relative_path: &str| variable(name).map(|folder| folder.join(relative_path));
    variable(KNOWN_BROKERS_VARIABLE)
        .or_else(|| in_folder("XDG_CONFIG_HOME", "millrace/known_brokers"))
        .or_else(|| in_folder("HOME", ".config/millrace/known_brokers"))
        .ok_or_else(|| {
            Failure::usage(format!(
                "neither HOME nor {KNOWN_BROKERS_VARIABLE} is set, so the broker's certificate \
                 cannot be saved; set one of them, or use --ca or --fingerprint"
            ))
        })
}

/// Parses a timeout, rounding up to whole seconds.
fn parse_timeout(text: &str) -> Result<u64, String> {
    parse_seconds(text).map(|time| time.as_secs() + u64::from(time.subsec_nanos() > 0))
}

fn parse_fingerprint(text: &str) -> Result<Fingerprint, String> {
    let text = text.strip_prefix("sha256:").unwrap_or(text);
    unhex(text)
        .and_then(|bytes| bytes.try_into().ok())
        .map(Fingerprint)
        .ok_or_else(|| "expected a fingerprint of 64 hexadecimal digits".into())
}

/// Converts a client error to an exit code and a message with a hint.
#[must_use]
pub(super) fn failure(error: &ClientError) -> Failure {
    let (exit, hint) = match error {
        ClientError::Connect { .. } => (Exit::Connection, "; try again"),
        ClientError::UnknownHost { .. } => (
            Exit::Connection,
            "; --broker and MILLRACE_BROKER take host:port",
        ),
        ClientError::Disconnected { .. } => (Exit::Connection, "; try again"),
        ClientError::TimedOut { .. } => (
            Exit::Connection,
            "; the request may or may not have taken effect; check the result, or try again with \
             a larger --timeout",
        ),
        ClientError::CertificateChanged(change) => {
            let message = format!(
                "{error} To trust the new certificate, run `millctl trust forget {}`. If a CA \
                 signs the brokers' certificates, pass its certificate with --ca or \
                 {CA_VARIABLE} instead.",
                change.broker
            );
            return Failure::new(Exit::Connection, message);
        }
        ClientError::CertificateUntrusted { .. } => (
            Exit::Connection,
            "; check --broker, and --ca or --fingerprint",
        ),
        ClientError::Broker { code, message } if is_anonymous_denial(*code, message) => (
            Exit::Rejected,
            "; authenticate with --credentials, MILLRACE_CREDENTIALS, or MILLRACE_USER and \
             MILLRACE_PASSWORD",
        ),
        ClientError::Broker { code, .. } | ClientError::Refused { code, .. } => rejection(*code),
        ClientError::Options { .. } => (Exit::Usage, ""),
        _ => (Exit::Other, ""),
    };
    Failure::new(exit, format!("{error}{hint}"))
}

/// Converts the error of a broker that the metadata listed as running. Each new connection
/// updates the client's metadata, which may show by now that the broker is fenced.
pub(super) fn listed_broker_failure(broker: BrokerId, error: &ClientError) -> Failure {
    let Failure { exit, message } = failure(error);
    let exit = match error.code() {
        ErrorCode::BrokerIdNotRegistered => Exit::Connection,
        _ => exit,
    };
    Failure::new(
        exit,
        format!("broker {broker} returned an error: {message}"),
    )
}

/// Repeats a query of all brokers while one is unreachable, because the cluster will soon fence it.
pub(super) async fn retry_while_unreachable<T>(
    client: &Client,
    query: impl AsyncFn() -> Result<T, Failure>,
) -> Result<T, Failure> {
    const PAUSE: Duration = Duration::from_millis(100);
    let started_at = Instant::now();
    loop {
        let is_cluster = async || {
            let remaining = client.retry_timeout().saturating_sub(started_at.elapsed());
            let metadata = client
                .with_retry_timeout(remaining)
                .metadata(Some(&[]))
                .await;
            metadata.is_ok_and(|it| it.brokers.len() > 1)
        };
        match query().await {
            Err(failure)
                if failure.exit == Exit::Connection
                    && started_at.elapsed() < client.retry_timeout()
                    && is_cluster().await => {}
            result => return result,
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Returns whether an anonymous client was denied access.
fn is_anonymous_denial(code: ErrorCode, message: &str) -> bool {
    is_permission_error(code) && message.starts_with("User:ANONYMOUS ")
}

pub(super) fn is_permission_error(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::TopicAuthorizationFailed
            | ErrorCode::GroupAuthorizationFailed
            | ErrorCode::ClusterAuthorizationFailed
            | ErrorCode::TransactionalIdAuthorizationFailed
    )
}

fn rejection(code: ErrorCode) -> (Exit, &'static str) {
    match code {
        ErrorCode::ResourceNotFound => (
            Exit::NotFound,
            "; `millctl user list` shows the existing users",
        ),
        code if is_permission_error(code) => (
            Exit::Rejected,
            "; `millctl acl explain USER OPERATION RESOURCE` shows how to grant access",
        ),
        ErrorCode::UnknownTopicOrPartition | ErrorCode::UnknownTopicId => (
            Exit::NotFound,
            "; `millctl topic list` shows the existing topics",
        ),
        ErrorCode::OffsetOutOfRange => (
            Exit::NotFound,
            "; `millctl offsets TOPIC` shows the offsets that exist",
        ),
        // The message already describes the disk problem.
        ErrorCode::KafkaStorageError => (Exit::Rejected, ""),
        ErrorCode::GroupIdNotFound => (
            Exit::NotFound,
            "; `millctl group list` shows the existing groups",
        ),
        ErrorCode::NonEmptyGroup | ErrorCode::GroupSubscribedToTopic => (
            Exit::Rejected,
            "; stop its members first (`millctl group describe GROUP --members` lists them)",
        ),
        code if code.is_retriable() => (Exit::Rejected, "; a retry may succeed"),
        _ => (Exit::Rejected, ""),
    }
}

/// Returns the failure for a topic that does not exist.
#[must_use]
pub(super) fn unknown_topic(name: &str) -> Failure {
    Failure::not_found(format!(
        "there is no topic '{name}'; `millctl topic list` shows the existing topics, and \
         `millctl topic create {name}` creates it. A topic is also hidden from a client that may \
         not describe it: log in with --credentials or MILLRACE_CREDENTIALS"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(line: &[&str]) -> BrokerOptions {
        #[derive(clap::Parser)]
        struct Line {
            #[command(flatten)]
            broker: BrokerOptions,
        }
        <Line as clap::Parser>::parse_from([&["x"], line].concat()).broker
    }

    #[test]
    fn an_unresponsive_address_is_reported() {
        let error = |port| ClientError::Connect {
            broker: SocketAddr::from(([127, 0, 0, 1], port)),
            reason: "no process listens at this port".into(),
        };
        let mut options = options(&["--broker", "x"]);
        options.source = Source::Environment;
        let message = options.connection_failure(&error(9000)).message;
        assert!(
            message.contains("at this port. The address comes from MILLRACE_BROKER"),
            "{message}"
        );
        options.source = Source::Option;
        let message = options.connection_failure(&error(9000)).message;
        assert!(message.ends_with("at this port."), "{message}");
        let message = options.connection_failure(&error(9092)).message;
        assert!(
            message.contains("9092 is the Kafka port; the native port is 9644"),
            "{message}"
        );
    }

    #[test]
    fn a_port_of_another_protocol_is_reported() {
        let other = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
        let broker = other.local_addr().expect("the socket is bound");
        let options = options(&["--broker", "x"]);
        let reason = "no process listens at this port".into();
        let message = options.connection_failure(&ClientError::Connect { broker, reason });
        let message = message.message;
        assert!(
            message.contains("accepts TCP") && message.contains("quic="),
            "{message}"
        );
    }

    #[test]
    fn another_millctl_gets_the_same_options() {
        let fingerprint = "0f".repeat(32);
        let options = options(&["--timeout", "2m", "--fingerprint", &fingerprint]);
        let arguments = ["--timeout", "120", "--fingerprint", &fingerprint];
        assert_eq!(options.arguments(), arguments.map(OsString::from));
    }

    #[test]
    fn another_millctl_gets_the_same_certificate_and_token() {
        let line = "--timeout 30 --client-cert c --client-key k --token-file t --system-ca";
        let line: Vec<&str> = line.split(' ').collect();
        assert_eq!(options(&line).arguments(), line);
    }

    #[test]
    fn fingerprints_are_64_digits() {
        let digits = "0f".repeat(32);
        assert_eq!(parse_fingerprint(&digits), Ok(Fingerprint([15; 32])));
        assert_eq!(
            parse_fingerprint(&format!("sha256:{digits}")),
            Ok(Fingerprint([15; 32]))
        );
        for text in ["", "0f", &"0g".repeat(32), &"0f".repeat(33)] {
            assert!(parse_fingerprint(text).is_err(), "{text}");
        }
    }

    #[test]
    fn client_errors_map_to_exit_codes() {
        let broker = |code| ClientError::Broker {
            code,
            message: "no".into(),
        };
        let cases = [
            (broker(ErrorCode::UnknownTopicOrPartition), Exit::NotFound),
            (broker(ErrorCode::OffsetOutOfRange), Exit::NotFound),
            (broker(ErrorCode::GroupIdNotFound), Exit::NotFound),
            (broker(ErrorCode::NonEmptyGroup), Exit::Rejected),
            (broker(ErrorCode::TopicAlreadyExists), Exit::Rejected),
            (broker(ErrorCode::KafkaStorageError), Exit::Rejected),
            (
                ClientError::TimedOut {
                    what: "x",
                    after: Duration::from_secs(1),
                },
                Exit::Connection,
            ),
            (ClientError::Protocol("x".into()), Exit::Other),
        ];
        for (error, exit) in cases {
            assert_eq!(failure(&error).exit, exit, "{error}");
        }
    }

    #[test]
    fn a_broker_that_is_fenced_during_a_query_counts_as_unreachable() {
        for (code, exit) in [
            (ErrorCode::BrokerIdNotRegistered, Exit::Connection),
            (ErrorCode::ClusterAuthorizationFailed, Exit::Rejected),
        ] {
            let message = String::new();
            let error = ClientError::Refused { code, message };
            assert_eq!(listed_broker_failure(BrokerId(2), &error).exit, exit);
        }
    }
}
