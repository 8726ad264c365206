//! The driver's connection to a worker. After a failure, the worker is skipped.

use std::io;
use std::time::{Duration, Instant, SystemTime};

use serde::de::DeserializeOwned;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::channel::{Channel, Side};
use super::{Command, RESPONSE_TIMEOUT, Reading, SETUP_TIMEOUT};
use crate::BenchError;
use crate::application::WorkerReport;

/// The round trips of a clock measurement. The shortest is used.
const CLOCK_SAMPLES: usize = 32;

pub(crate) struct Remote {
    pub(crate) report: WorkerReport,
    channel: Option<Channel>,
    /// The timeout of the current command.
    timeout: Duration,
    /// The same moment on the driver's and the worker's monotonic clocks.
    anchor: (Instant, Duration),
}

/// A reading of the worker's clocks, assumed to be from the middle of its round trip.
struct Sample {
    at: Instant,
    wall: SystemTime,
    error: Duration,
    reading: Reading,
}

impl Remote {
    pub(crate) async fn connect(
        address: &str,
        secret: &ring::hmac::Key,
    ) -> Result<Self, BenchError> {
        let opening =
            async { Channel::open(TcpStream::connect(address).await?, secret, Side::Driver).await };
        let channel = with_timeout(RESPONSE_TIMEOUT, opening).await;
        Ok(Self {
            channel: Some(
                channel.map_err(|error| BenchError::Run(format!("worker {address}: {error}")))?,
            ),
            report: WorkerReport {
                address: address.to_owned(),
                ..WorkerReport::default()
            },
            timeout: RESPONSE_TIMEOUT,
            anchor: (Instant::now(), Duration::ZERO),
        })
    }

    pub(crate) async fn send(&mut self, command: &Command) {
        self.timeout = match command {
            Command::Prepare { .. } | Command::Finish => SETUP_TIMEOUT,
            _ => RESPONSE_TIMEOUT,
        };
        if let Some(channel) = &mut self.channel
            && let Err(failure) = with_timeout(self.timeout, channel.send(command)).await
        {
            self.fail(failure);
        }
    }

    /// Returns the response to the last command, or `None` if the worker has failed.
    pub(crate) async fn receive<T: DeserializeOwned>(&mut self) -> Option<T> {
        let response = with_timeout(
            self.timeout,
            self.channel.as_mut()?.receive::<Result<T, String>>(),
        )
        .await;
        response
            .flatten()
            .map_err(|failure| self.fail(failure))
            .ok()
    }

    /// Measures the offset of the worker's clocks (Cristian's algorithm).
    pub(crate) async fn synchronize(&mut self) {
        let Some(sample) = self.sample().await else {
            return;
        };
        self.anchor = (sample.at, sample.reading.monotonic);
        self.report.clock_error_us = micros(sample.error);
        let ahead = sample.reading.wall.duration_since(sample.wall);
        self.report.clock_offset_us =
            ahead.map_or_else(|behind| -micros(behind.duration()), micros);
    }

    pub(crate) async fn measure_drift(&mut self) {
        if let Some(sample) = self.sample().await {
            self.report.clock_drift_us =
                micros(sample.reading.monotonic) - micros(self.time_at(sample.at));
        }
    }

    /// Converts an instant after the synchronization to the worker's monotonic clock.
    pub(crate) fn time_at(&self, instant: Instant) -> Duration {
        self.anchor.1 + (instant - self.anchor.0)
    }

    async fn sample(&mut self) -> Option<Sample> {
        let mut samples = Vec::new();
        for _ in 0..CLOCK_SAMPLES {
            let (sent, wall) = (Instant::now(), SystemTime::now());
            self.send(&Command::Clock).await;
            let reading = self.receive().await?;
            let error = sent.elapsed() / 2;
            samples.push(Sample {
                at: sent + error,
                wall: wall + error,
                error,
                reading,
            });
        }
        samples.into_iter().min_by_key(|sample| sample.error)
    }

    fn fail(&mut self, failure: String) {
        (self.channel, self.report.failure) = (None, Some(failure));
    }
}

async fn with_timeout<T>(
    time: Duration,
    work: impl Future<Output = io::Result<T>>,
) -> Result<T, String> {
    match timeout(time, work).await {
        Err(_) => Err(format!("no response within {time:?}")),
        Ok(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => {
            Err("the connection was closed".to_owned())
        }
        Ok(result) => result.map_err(|error| error.to_string()),
    }
}

fn micros(time: Duration) -> f64 {
    time.as_secs_f64() * 1e6
}
