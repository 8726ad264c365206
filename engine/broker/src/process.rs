//! The broker process, from the command line to the exit code.
//!
//! Startup order: signals are blocked before any thread is spawned. Limits are raised and the host
//! is checked before the data directory is locked. The data directory is locked before any socket
//! that serves requests is bound. The `ready` line is printed once the broker serves clients; see [`serving`].
//!
//! Standard output carries only the requested result: the `ready` line, the configuration, the
//! findings of `check` and `tune`, the version, or the JSON line of `dev`.

mod announce;
mod probe;
mod serving;

use std::ffi::OsString;
use std::io::{self, Write as _};
use std::num::NonZeroU32;
use std::path::Path;
use std::process::ExitCode;
use std::time::Instant;

use crate::broker::Broker;
use crate::reload::Reloader;
use crate::{dev, health, supervisor};
use millrace_config::checks::kernel::Kernel;
use millrace_config::checks::{self, Finding, HostInfo, Severity};
use millrace_config::command_line::{DevOptions, Invocation, Task, environment};
use millrace_config::config::{Config, Effective, Resources};
use millrace_config::cpu_list::Cpus;
use millrace_config::signals::Signals;
use millrace_config::{command_line, tune};
use millrace_http_server::otlp;
use millrace_model::sort;
use millrace_replication::cluster::ScramMechanism;
use millrace_runtime::affinity;
use millrace_security::Secret;
use millrace_security::credentials::salted_password;
use serving::Event;

/// Exit code of `tune` when a host setting limits performance.
const NEEDS_TUNING: u8 = 1;
/// Exit code of `health` when the broker is not ready.
const UNHEALTHY: u8 = 1;
/// Exit code for a failure while serving.
const FAILED: u8 = 1;
/// Exit code for an invalid command line or configuration.
const MISCONFIGURED: u8 = 2;
/// Exit code when the host does not meet a requirement.
const HOST_UNSUITABLE: u8 = 3;

/// Runs the program. The arguments start with the program name, and `--version` prints `version`.
pub fn run(arguments: impl IntoIterator<Item = OsString>, version: &'static str) -> ExitCode {
    let arguments: Vec<OsString> = arguments.into_iter().collect();
    let invocation = match Invocation::parse(arguments.iter().cloned(), version) {
        Ok(invocation) => invocation,
        Err(error) => {
            if error.use_stderr() && command_line::is_dev(&arguments) {
                dev::print_json(&DevError {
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
        Task::Manual { output_dir } => return write_manual(output_dir),
        Task::SaltPassword {
            mechanism,
            iterations,
            salt,
        } => return salt_password(*mechanism, *iterations, salt),
        Task::Dev(options) => return run_dev(&invocation, options),
        _ => {}
    }
    let effective = match invocation.configure(environment()) {
        Ok(effective) => effective,
        Err(error) => return report_error(&error.to_string(), MISCONFIGURED),
    };
    if matches!(invocation.task, Task::Serve | Task::Check)
        && let Err(error) = otlp::check(&effective.config)
    {
        return report_error(&error, MISCONFIGURED);
    }
    if !matches!(invocation.task, Task::Config | Task::Health)
        && let Err(error) = apply_cpu_list(&effective.config.cpu_list)
    {
        return report_error(&error, MISCONFIGURED);
    }
    if invocation.task != Task::Serve {
        for warning in &effective.warnings {
            write_error(&format!("warning: {warning}\n"));
        }
    }
    match invocation.task {
        Task::Config => print(effective.to_toml()),
        Task::Check => check(effective),
        Task::Tune { json } => tune(effective, json),
        Task::TuneFiles { root } => tune_files(&effective.config, &root),
        Task::Health => health(&effective.config),
        _ => serve(invocation, effective),
    }
}

/// The JSON line that `millrace dev` prints on failure.
#[derive(serde::Serialize)]
struct DevError<'a> {
    error: &'a str,
}

fn run_dev(invocation: &Invocation, options: &DevOptions) -> ExitCode {
    let (error, code) = match dev::run(invocation, options) {
        Ok(()) => return ExitCode::SUCCESS,
        Err(dev::Failure::Misconfigured(error)) => (error, MISCONFIGURED),
        Err(dev::Failure::HostUnsuitable(error)) => (error, HOST_UNSUITABLE),
    };
    dev::print_json(&DevError { error: &error });
    report_error(&error, code)
}

fn salt_password(mechanism: ScramMechanism, iterations: NonZeroU32, salt: &str) -> ExitCode {
    match io::read_to_string(io::stdin()) {
        Ok(text) => {
            let password = Secret::from(text);
            print(salted_password(mechanism, &password, salt.as_bytes(), iterations).expose())
        }
        Err(error) => report_error(&format!("cannot read the password: {error}"), FAILED),
    }
}

fn write_manual(output_dir: &Path) -> ExitCode {
    match command_line::write_manual(output_dir) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => report_error(
            &format!("cannot write to {}: {error}", output_dir.display()),
            FAILED,
        ),
    }
}

fn health(config: &Config) -> ExitCode {
    let Some(address) = config.http.0.filter(|address| address.port() != 0) else {
        let text = "the http setting has no port to query; use the same value as the broker";
        return report_error(text, MISCONFIGURED);
    };
    let address = announce::reachable(address);
    match health::fetch_readiness(address) {
        Ok(health::Readiness { ready: true, text }) => print(text),
        Ok(health::Readiness { text, .. }) => report_error(text.trim_end(), UNHEALTHY),
        Err(error) => report_error(&format!("{address} does not answer: {error}"), UNHEALTHY),
    }
}

/// Restricts the process to `cpu.list`, as `taskset` would. No other thread exists yet, so all
/// inherit the restriction, and every later count of CPUs follows it.
fn apply_cpu_list(setting: &Cpus) -> Result<(), String> {
    if *setting == Cpus::All {
        return Ok(());
    }
    let failed = |error| format!("cannot apply cpu.list: {error}");
    let allowed = affinity::allowed().map_err(failed)?.into_iter().collect();
    let cpus = setting.select(allowed).map_err(|error| error.to_string())?;
    affinity::restrict(cpus.as_slice()).map_err(failed)
}

/// Returns the resources currently available to the process.
fn resources() -> Resources {
    // Without an affinity mask the broker does not start, and reports why.
    Kernel::current().resources(affinity::allowed().map_or(1, |cpus| cpus.len()))
}

/// Fits the configuration to the resources and returns the findings of the host checks.
fn check_host(effective: &mut Effective, resources: &Resources) -> Vec<Finding> {
    checks::raise_limits();
    let shortfall = effective.fit(resources).err();
    let mut findings = checks::evaluate(&HostInfo::gather(&effective.config), &effective.config);
    findings.extend(shortfall.as_ref().map(checks::evaluate_memory));
    sort::by_key(&mut findings, |finding| std::cmp::Reverse(finding.severity));
    findings
}

fn check(mut effective: Effective) -> ExitCode {
    let findings = check_host(&mut effective, &resources());
    let mut text: String = findings
        .iter()
        .map(|finding| format!("{finding}\n"))
        .collect();
    let is_suitable = is_host_suitable(&findings);
    text.push_str(if is_suitable {
        "this machine can serve\n"
    } else {
        "this machine cannot serve\n"
    });
    let printed = print(text);
    if is_suitable {
        printed
    } else {
        ExitCode::from(HOST_UNSUITABLE)
    }
}

fn tune(mut effective: Effective, as_json: bool) -> ExitCode {
    // A broker would adapt its shards in the same way. `check` reports a lack of memory.
    let _ = effective.fit(&resources());
    let findings = tune::Findings::for_host(&tune::Host::local(), &effective.config);
    let printed = print(match as_json {
        true => findings.json(),
        false => findings.text(),
    });
    if findings.fit {
        printed
    } else {
        ExitCode::from(NEEDS_TUNING)
    }
}

fn tune_files(config: &Config, root: &Path) -> ExitCode {
    match tune::Findings::for_host(&tune::Host::local(), config).write_files(root) {
        Ok(summary) => print(summary),
        Err(error) => report_error(&error.to_string(), FAILED),
    }
}

fn is_host_suitable(findings: &[Finding]) -> bool {
    findings
        .iter()
        .all(|finding| finding.severity < Severity::Error)
}

fn serve(invocation: Invocation, mut effective: Effective) -> ExitCode {
    let started_at = Instant::now();
    let resources = resources();
    let (sender, events) = flume::unbounded();
    let started = prepare(&mut effective, &resources, sender.clone()).and_then(|()| {
        probe::listen(&effective.config);
        Broker::start(effective.config.clone())
            .map_err(|error| report_error(&error.to_string(), HOST_UNSUITABLE))
    });
    let broker = match started {
        Ok(broker) => broker,
        Err(code) => return code,
    };
    broker.once_open(move || {
        // The send fails only if the process is already exiting.
        let _ = sender.send(Event::Open);
    });
    let config = effective.config;
    let reloader = Reloader::new(invocation, config.clone(), resources);
    let signal = serving::until_stopped(&broker, &config, reloader, &events, started_at);
    tracing::info!(signal, "shutting down; a second signal stops at once");
    supervisor::notify("STOPPING=1");
    match broker.shutdown() {
        Ok(()) => {
            tracing::info!("stopped");
            ExitCode::SUCCESS
        }
        Err(error) => report_error(&format!("the shutdown was not clean: {error}"), FAILED),
    }
}

/// Sets up logging, signals and limits, and runs the host checks. Signals are sent to `events`.
fn prepare(
    effective: &mut Effective,
    resources: &Resources,
    events: flume::Sender<Event>,
) -> Result<(), ExitCode> {
    millrace_config::logging::start(effective);
    let notify = move |action| {
        // The channel buffers signals that arrive before the broker is running.
        let _ = events.send(Event::Signal(action));
    };
    Signals::block()
        .and_then(|signals| signals.log_fatal(millrace_config::logging::crash_format(effective)))
        .and_then(|signals| signals.listen(notify))
        .map_err(|error| report_error(&format!("cannot wait for signals: {error}"), FAILED))?;
    for warning in &effective.warnings {
        tracing::warn!("{warning}");
    }
    let configured = effective.config.clone();
    let findings = check_host(effective, resources);
    for finding in &findings {
        write_error(&format!("{finding}\n"));
    }
    if !is_host_suitable(&findings) {
        return Err(report_error(
            "this machine cannot serve; see above",
            HOST_UNSUITABLE,
        ));
    }
    log_fitted(&configured, &effective.config, resources);
    Ok(())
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

fn print(text: impl AsRef<[u8]>) -> ExitCode {
    match io::stdout()
        .write_all(text.as_ref())
        .and_then(|()| io::stdout().flush())
    {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => ExitCode::from(FAILED),
        _ => ExitCode::SUCCESS,
    }
}

fn report_error(text: &str, code: u8) -> ExitCode {
    write_error(&format!("error: {text}\n"));
    ExitCode::from(code)
}

fn write_error(text: &str) {
    // A failure to write to standard error cannot be reported.
    let _ = io::stderr().write_all(text.as_bytes());
}
