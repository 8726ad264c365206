//! Workers run application clients on other machines. The driver, which is the process that was
//! started with `--workers`, sends them commands and adds up their histograms.

mod channel;
mod remote;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use ring::hmac;
use serde::{Deserialize, Serialize};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use self::channel::{Channel, Side};
pub(crate) use self::remote::Remote;
use crate::application::Plan;
use crate::application::node::{Control, Node, Outcome, Share};
use crate::endpoint::{Address, Endpoint};
use crate::options::{Access, WorkerOptions};
use crate::usage::{BrokerProcess, Meter, Metering};
use crate::window::Clock;
use crate::{BenchError, secret};

/// The shortest secret. A shorter one could be guessed from a recorded handshake.
const MIN_SECRET_LEN: usize = 16;

/// Timeout for a handshake, and for the response to a poll.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Timeout for creating topics, connecting clients or transferring results.
const SETUP_TIMEOUT: Duration = Duration::from_secs(600);

/// How long a worker continues the load without a command.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);

/// The most connections that a worker handles at once.
const MAX_CONNECTIONS: usize = 64;

/// A request to a worker. The response is a `Result` with a message as its error.
#[derive(Serialize, Deserialize)]
pub(crate) enum Command {
    /// Returns a [`Reading`].
    Clock,
    Prepare {
        plan: Box<Plan>,
        share: Share,
        brokers: Address,
    },
    /// Starts the run at this time of the worker's monotonic clock.
    Start(Duration),
    /// Returns the node's status.
    Poll(Control),
    /// Returns the node's outcome and the CPU seconds.
    Finish,
}

/// A reading of a worker's clocks.
#[derive(Serialize, Deserialize)]
struct Reading {
    monotonic: Duration,
    wall: SystemTime,
}

/// Reads the shared secret, without surrounding white space.
pub(crate) fn shared_secret(file: &Path) -> Result<hmac::Key, BenchError> {
    let secret = secret::read(file).map_err(BenchError::Options)?;
    let secret = secret.expose().trim_ascii();
    if secret.len() < MIN_SECRET_LEN {
        return Err(BenchError::Options(format!(
            "{}: the secret must have at least {MIN_SECRET_LEN} bytes",
            file.display()
        )));
    }
    Ok(hmac::Key::new(hmac::HMAC_SHA256, secret))
}

/// A worker, which serves one run at a time.
pub struct Worker {
    secret: hmac::Key,
    access: Access,
    run: Semaphore,
}

impl Worker {
    /// Creates a worker.
    ///
    /// # Errors
    /// The secret is unreadable, too short or accessible to other users.
    pub fn new(options: &WorkerOptions) -> Result<Self, BenchError> {
        millrace_engine::checks::raise_limits();
        Ok(Self {
            secret: shared_secret(&options.secret_file)?,
            access: options.access.clone(),
            run: Semaphore::new(1),
        })
    }

    /// Serves until the process ends.
    ///
    /// # Errors
    /// Accepting a connection fails.
    pub async fn serve(self, listener: TcpListener) -> io::Result<()> {
        let (worker, connections) = (Arc::new(self), Arc::new(Semaphore::new(MAX_CONNECTIONS)));
        loop {
            let permit = Arc::clone(&connections).acquire_owned().await;
            let ((stream, peer), worker) = (listener.accept().await?, Arc::clone(&worker));
            tokio::spawn(async move {
                match worker.serve_driver(stream).await {
                    Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => {
                        eprintln!("millrace-bench: {peer}: {error}")
                    }
                    _ => drop(permit),
                }
            });
        }
    }

    /// Executes a driver's commands. The clients stop when the connection ends.
    async fn serve_driver(&self, stream: TcpStream) -> io::Result<()> {
        let mut channel = timeout(
            RESPONSE_TIMEOUT,
            Channel::open(stream, &self.secret, Side::Worker),
        )
        .await??;
        let (origin, mut job) = (Instant::now(), None::<Job<'_>>);
        loop {
            let is_running = job.as_ref().is_some_and(|job| job.metering.is_some());
            let command = timeout(
                if is_running {
                    COMMAND_TIMEOUT
                } else {
                    SETUP_TIMEOUT
                },
                channel.receive(),
            )
            .await??;
            match (command, &mut job) {
                (Command::Clock, _) => {
                    respond(
                        &mut channel,
                        Reading {
                            monotonic: origin.elapsed(),
                            wall: SystemTime::now(),
                        },
                    )
                    .await?
                }
                (
                    Command::Prepare {
                        plan,
                        share,
                        brokers,
                    },
                    _,
                ) => {
                    let prepared = self.prepare(*plan, share, &brokers).await;
                    channel
                        .send(
                            &prepared
                                .map(|prepared| job = Some(prepared))
                                .map_err(|error| error.to_string()),
                        )
                        .await?;
                }
                (Command::Start(epoch), Some(job)) => {
                    job.node.start(Clock::starting_at(origin + epoch));
                    let from = origin + epoch + job.warm_up;
                    job.metering = Some((from, Meter::new(BrokerProcess::Unknown)?.start(from)));
                    respond(&mut channel, ()).await?;
                }
                (Command::Poll(control), Some(job)) => {
                    respond(&mut channel, job.node.poll(control)).await?
                }
                (Command::Finish, job) => match job.take() {
                    Some(job) => respond(&mut channel, job.finish().await).await?,
                    None => respond(&mut channel, (Outcome::default(), None::<f64>)).await?,
                },
                (_, None) => return Err(io::Error::other("no run has been prepared")),
            }
        }
    }

    async fn prepare(
        &self,
        plan: Plan,
        share: Share,
        brokers: &Address,
    ) -> Result<Job<'_>, BenchError> {
        let permit = self
            .run
            .try_acquire()
            .map_err(|_| BenchError::Run("it is busy with another run".to_owned()))?;
        let scratch = tempfile::tempdir()?;
        let endpoint = Endpoint::new(brokers, &self.access, scratch.path()).await?;
        Ok(Job {
            warm_up: plan.window.from,
            node: Node::prepare(plan, share, &endpoint).await?,
            metering: None,
            _scratch: scratch,
            _permit: permit,
        })
    }
}

/// A worker's part of a run.
struct Job<'a> {
    node: Node,
    warm_up: Duration,
    /// The start of the measurement and its CPU meter, once the run has started.
    metering: Option<(Instant, Metering)>,
    _scratch: tempfile::TempDir,
    _permit: tokio::sync::SemaphorePermit<'a>,
}

impl Job<'_> {
    async fn finish(self) -> (Outcome, Option<f64>) {
        let usage = match self.metering {
            Some((from, metering)) if from <= Instant::now() => metering.end().await.ok(),
            _ => None,
        };
        (
            self.node.finish().await,
            usage.map(|usage| usage.load_cpu_seconds),
        )
    }
}

async fn respond(channel: &mut Channel, response: impl Serialize) -> io::Result<()> {
    channel.send(&Ok::<_, String>(response)).await
}
