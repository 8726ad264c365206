//! The broker process, from the command line to the exit code.
//!
//! Startup order: signals are blocked before any thread is spawned. Limits are raised and the host
//! is checked before the data directory is locked. The data directory is locked before any socket
//! is bound. The `ready` line is printed once every shard is serving.
//!
//! Standard output carries only the requested result: the `ready` line, the configuration, the
//! findings of `check` and `tune`, the version, or the JSON line of `dev`.

use std::ffi::OsString;
use std::io::{self, Write as _};
use std::net::SocketAddr;
use std::path::Path;
use std::process::ExitCode;
use std::time::Instant;

use crate::broker::{Broker, cores};
use crate::reload::Reloader;
use crate::{dev, health, supervisor};
use millrace_config::checks::kernel::Kernel;
use millrace_config::checks::{self, Facts, Finding, Severity};
use millrace_config::command_line::{DevOptions, Invocation, Task, environment};
use millrace_config::config::{Config, Effective, Resources};
use millrace_config::signals::{SignalAction, Signals};
use millrace_config::{command_line, tune};

/// Exit code of `tune` when a host setting limits performance.
const LACKING: u8 = 1;
/// Exit code of `health` when the broker is not ready.
const UNHEALTHY: u8 = 1;
/// Exit code for a failure while serving.
const FAILED: u8 = 1;
/// Exit code for an invalid command line or configuration.
const MISCONFIGURED: u8 = 2;
/// Exit code when the host does not meet a requirement.
const UNFIT: u8 = 3;

/// Runs the program. The arguments start with the program name.
pub fn run(arguments: impl IntoIterator<Item = OsString>) -> ExitCode {
    let arguments: Vec<OsString> = arguments.into_iter().collect();
    let invocation = match Invocation::parse(arguments.iter().cloned()) {
        Ok(invocation) => invocation,
        Err(error) => {
            if error.use_stderr() && command_line::is_dev(&arguments) {
                dev::say(&DevError {
                    error: error.to_string().trim(),
                });
            }
            // A failure to print cannot be reported.
            let _ = error.print();
            return ExitCode::from(u8::try_from(error.exit_code()).unwrap_or(MISCONFIGURED));
        }
    };
    match &invocation.task {
        Task::Version => return print(format!("millrace {}\n", env!("CARGO_PKG_VERSION"))),
        Task::SeccompProfile => return print(checks::SECCOMP_PROFILE),
        Task::Completions(shell) => return print(command_line::completions(*shell)),
        Task::Manual { into } => return write_manual(into),
        Task::Dev(options) => return serve_test(&invocation, options),
        _ => {}
    }
    let effective = match invocation.configure(environment()) {
        Ok(effective) => effective,
        Err(error) => return complain(&error.to_string(), MISCONFIGURED),
    };
    if invocation.task != Task::Serve {
        for remark in &effective.remarks {
            write_error(&format!("warning: {remark}\n"));
        }
    }
    match invocation.task {
        Task::Config => print(effective.to_toml()),
        Task::Check => check(effective),
        Task::Tune { json } => tune(&effective.config, json),
        Task::Health => health(&effective.config),
        _ => serve(invocation, effective),
    }
}

/// The JSON line that `millrace dev` prints on failure.
#[derive(serde::Serialize)]
struct DevError<'a> {
    error: &'a str,
}

fn serve_test(invocation: &Invocation, options: &DevOptions) -> ExitCode {
    let (error, code) = match dev::run(invocation, options) {
        Ok(()) => return ExitCode::SUCCESS,
        Err(dev::Failure::Misconfigured(error)) => (error, MISCONFIGURED),
        Err(dev::Failure::Unfit(error)) => (error, UNFIT),
    };
    dev::say(&DevError { error: &error });
    complain(&error, code)
}

fn write_manual(into: &Path) -> ExitCode {
    match command_line::write_manual(into) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => complain(
            &format!("cannot write to {}: {error}", into.display()),
            FAILED,
        ),
    }
}

fn health(config: &Config) -> ExitCode {
    let Some(address) = config.http.0.filter(|address| address.port() != 0) else {
        let text = "the http setting has no port to query; use the same value as the broker";
        return complain(text, MISCONFIGURED);
    };
    let address = reachable(address);
    match health::ask(address) {
        Ok(health::Readiness { ready: true, text }) => print(text),
        Ok(health::Readiness { text, .. }) => complain(text.trim_end(), UNHEALTHY),
        Err(error) => complain(&format!("{address} does not answer: {error}"), UNHEALTHY),
    }
}

/// Returns the resources currently available to the process.
fn resources() -> Resources {
    // Without an affinity mask the broker does not start, and reports why.
    Kernel::this().resources(cores::allowed().map_or(1, |cores| cores.len()))
}

/// Fits the configuration to the resources and returns the findings of the host checks.
fn examine(effective: &mut Effective, resources: &Resources) -> Vec<Finding> {
    checks::raise_limits();
    let shortfall = effective.fit(resources).err();
    let mut findings = checks::judge(&Facts::gather(&effective.config), &effective.config);
    findings.extend(shortfall.as_ref().map(checks::judge_memory));
    findings.sort_by_key(|finding| std::cmp::Reverse(finding.severity));
    findings
}

fn check(mut effective: Effective) -> ExitCode {
    let findings = examine(&mut effective, &resources());
    let mut text: String = findings
        .iter()
        .map(|finding| format!("{finding}\n"))
        .collect();
    let fit = is_fit(&findings);
    text.push_str(if fit {
        "this machine can serve\n"
    } else {
        "this machine cannot serve\n"
    });
    let printed = print(text);
    if fit { printed } else { ExitCode::from(UNFIT) }
}

fn tune(config: &Config, as_json: bool) -> ExitCode {
    let findings = tune::Findings::of(&tune::Host::this(), config);
    let printed = print(match as_json {
        true => findings.json(),
        false => findings.text(),
    });
    if findings.fit {
        printed
    } else {
        ExitCode::from(LACKING)
    }
}

fn is_fit(findings: &[Finding]) -> bool {
    findings
        .iter()
        .all(|finding| finding.severity < Severity::Error)
}

fn serve(invocation: Invocation, mut effective: Effective) -> ExitCode {
    let begun = Instant::now();
    let resources = resources();
    let started = prepare(&mut effective, &resources).and_then(|prepared| {
        let broker = Broker::start(effective.config.clone())
            .map_err(|error| complain(&error.to_string(), UNFIT))?;
        Ok((prepared, broker))
    });
    let (signals, broker) = match started {
        Ok(started) => started,
        Err(code) => return code,
    };
    let listening = Listening {
        quic: broker.quic(),
        kafka: broker.kafka(),
        http: broker.http(),
    };
    announce(&effective.config, listening);
    supervisor::tell("READY=1");
    tracing::debug!(ready_ms = begun.elapsed().as_millis(), "ready");
    let mut reloader = Reloader::new(invocation, effective.config, resources);
    let signal = loop {
        let asked = signals.recv();
        match asked.expect("the thread that waits for signals never ends") {
            SignalAction::Reload => reloader.reload(&broker),
            SignalAction::Stop(signal) => break signal,
        }
    };
    tracing::info!(signal, "shutting down; a second signal stops at once");
    supervisor::tell("STOPPING=1");
    match broker.shutdown() {
        Ok(()) => {
            tracing::info!("stopped");
            ExitCode::SUCCESS
        }
        Err(error) => complain(&format!("the shutdown was not clean: {error}"), FAILED),
    }
}

/// Sets up logging, signals and limits, and runs the host checks. Returns the channel on which
/// signals arrive.
fn prepare(
    effective: &mut Effective,
    resources: &Resources,
) -> Result<flume::Receiver<SignalAction>, ExitCode> {
    millrace_config::logging::start(effective);
    let (sender, signals) = flume::unbounded();
    let tell = move |asked| {
        // The channel buffers signals that arrive before the broker is running.
        let _ = sender.send(asked);
    };
    Signals::block()
        .and_then(|signals| signals.log_fatal(millrace_config::logging::crash_format(effective)))
        .and_then(|signals| signals.listen(tell))
        .map_err(|error| complain(&format!("cannot wait for signals: {error}"), FAILED))?;
    for remark in &effective.remarks {
        tracing::warn!("{remark}");
    }
    let configured = effective.config.clone();
    let findings = examine(effective, resources);
    for finding in &findings {
        write_error(&format!("{finding}\n"));
    }
    if !is_fit(&findings) {
        return Err(complain("this machine cannot serve; see above", UNFIT));
    }
    log_fitted(&configured, &effective.config, resources);
    Ok(signals)
}

/// Logs the settings whose defaults were adjusted to the available resources.
fn log_fitted(configured: &Config, fitted: &Config, resources: &Resources) {
    let pairs = configured.entries().into_iter().zip(fitted.entries());
    let changed = pairs.filter(|(before, after)| before.value != after.value);
    let changed: Vec<_> = changed
        .map(|(_, entry)| format!("{} = {}", entry.name, entry.value))
        .collect();
    if !changed.is_empty() {
        tracing::info!(
            millicores = resources.millicores,
            memory_mib = resources.memory.map(|limit| limit.bytes() >> 20),
            "defaults are fitted to the CPU quota and the memory limit: {}",
            changed.join(", ")
        );
    }
}

/// The listener addresses of a broker.
#[derive(Clone, Copy)]
struct Listening {
    quic: SocketAddr,
    kafka: Option<SocketAddr>,
    http: Option<SocketAddr>,
}

fn announce(config: &Config, listening: Listening) {
    write_error(&banner(config, listening));
    // Ignore errors: a supervisor that closed the pipe does not need the line.
    let _ = writeln!(io::stdout(), "{}", ready_line(listening));
    let _ = io::stdout().flush();
}

/// Formats the `ready` line, which gives scripts the addresses of the enabled listeners.
fn ready_line(Listening { quic, kafka, http }: Listening) -> String {
    let named = |name: &str, address: Option<SocketAddr>| {
        address.map_or_else(String::new, |address| format!(" {name}={address}"))
    };
    let (kafka, http) = (named("kafka", kafka), named("http", http));
    format!("ready quic={quic}{kafka}{http}")
}

/// Returns the address at which a local client reaches a listener.
fn reachable(mut listener: SocketAddr) -> SocketAddr {
    if listener.ip().is_unspecified() {
        listener.set_ip(std::net::Ipv4Addr::LOCALHOST.into());
    }
    listener
}

/// Formats the startup banner with example commands.
fn banner(config: &Config, Listening { quic, kafka, http }: Listening) -> String {
    let local = reachable(quic);
    let broker = if local.port() == millrace_wire::DEFAULT_PORT {
        String::new()
    } else {
        format!(" --broker {local}")
    };
    let (version, data) = (env!("CARGO_PKG_VERSION"), config.data_dir.display());
    let watch = http.map_or_else(String::new, |http| {
        let console = reachable(http);
        format!("  watch    curl http://{http}/metrics\n  console  http://{console}/\n")
    });
    let kafka = kafka.map_or_else(String::new, |kafka| {
        let kafka = reachable(kafka);
        format!("  kafka    echo world | kcat -b {kafka} -P -t hello\n")
    });
    format!(
        "\nmillrace {version} on {quic}, data in {data}\n\
         \x20 create   millctl{broker} topic create hello\n\
         \x20 produce  echo world | millctl{broker} produce hello\n\
         \x20 consume  millctl{broker} consume hello\n\
         {kafka}{watch}\n"
    )
}

fn print(text: impl AsRef<[u8]>) -> ExitCode {
    match io::stdout()
        .write_all(text.as_ref())
        .and_then(|()| io::stdout().flush())
    {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => ExitCode::from(FAILED),
        _ => ExitCode::SUCCESS,
    }
}

fn complain(text: &str, code: u8) -> ExitCode {
    write_error(&format!("error: {text}\n"));
    ExitCode::from(code)
}

fn write_error(text: &str) {
    // A failure to write to standard error cannot be reported.
    let _ = io::stderr().write_all(text.as_bytes());
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
    use super::*;
    use millrace_config::config::Layers;

    fn on(quic: &str) -> Listening {
        Listening {
            quic: quic.parse().unwrap(),
            kafka: None,
            http: None,
        }
    }

    #[test]
    fn the_ready_line_leaves_out_what_does_not_listen() {
        let mut listening = on("127.0.0.1:4000");
        assert_eq!(ready_line(listening), "ready quic=127.0.0.1:4000");
        listening.http = Some("[::1]:5000".parse().unwrap());
        assert_eq!(
            ready_line(listening),
            "ready quic=127.0.0.1:4000 http=[::1]:5000"
        );
        listening.kafka = Some("127.0.0.1:9092".parse().unwrap());
        assert_eq!(
            ready_line(listening),
            "ready quic=127.0.0.1:4000 kafka=127.0.0.1:9092 http=[::1]:5000"
        );
    }

    #[test]
    fn the_banner_names_the_broker_where_it_is_not_the_default() {
        let config = Layers::default().build().unwrap().config;
        let mut usual = on("0.0.0.0:9644");
        usual.kafka = Some("0.0.0.0:9092".parse().unwrap());
        usual.http = Some("0.0.0.0:9645".parse().unwrap());
        let usual = banner(&config, usual);
        assert!(usual.contains("console  http://127.0.0.1:9645/"), "{usual}");
        assert!(usual.contains("millctl produce hello"), "{usual}");
        assert!(usual.contains("kcat -b 127.0.0.1:9092 -P"), "{usual}");
        let other = banner(&config, on("0.0.0.0:4000"));
        assert!(!other.contains("kcat"), "{other}");
        assert!(
            other.contains("millctl --broker 127.0.0.1:4000 produce hello"),
            "{other}"
        );
    }
}
