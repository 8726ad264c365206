//! Tests the binary's interface for scripts: the `ready` line, exit codes, signals and the lock.

use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};
use std::net::{TcpStream, UdpSocket};
use std::path::Path;

use millrace_kafka::{
    DescribeConfigsRequest, DescribeConfigsResource, IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResource, IncrementalAlterableConfig, Response,
};
use millrace_model::ErrorCode;
use millrace_testkit::client::Kafka;
use millrace_testkit::process::{BrokerProcess, Launcher};

/// The binary with this data directory, free ports, one shard, and no other settings.
fn millrace(data_dir: &Path) -> Launcher {
    Launcher::new(env!("CARGO_BIN_EXE_millrace"))
        .data_dir(data_dir)
        .args(["--cores", "1"])
        .ephemeral_ports()
}

fn serve(data_dir: &Path) -> BrokerProcess {
    millrace(data_dir).arg("serve").start()
}

/// Returns the exit code, standard output and standard error.
fn output(launcher: Launcher) -> (Option<i32>, String, String) {
    let mut process = launcher.spawn();
    (process.wait().code(), process.stdout(), process.log())
}

#[test]
fn the_broker_prints_ready_once_and_stops_cleanly_on_either_signal() {
    let dir = tempfile::tempdir().unwrap();
    for (round, signal) in [libc::SIGTERM, libc::SIGINT].into_iter().enumerate() {
        let mut broker = serve(dir.path());
        assert_ne!(broker.quic().port(), 0);
        let kafka = broker.kafka();
        TcpStream::connect(kafka).unwrap();
        let response = broker.metrics();
        assert!(
            response.contains("millrace_produced_bytes_total{shard=\"0\"} 0"),
            "{response}"
        );
        broker.signal(signal);
        assert_eq!(broker.wait().code(), Some(0));
        let (out, err) = (broker.stdout(), broker.log());
        assert_eq!(out.split_once('\n').unwrap().1, "");
        assert!(err.contains(&format!("kcat -b {kafka}")), "{err}");
        assert!(err.contains("topic create hello"), "{err}");
        let last = ["last_shutdown=None", "last_shutdown=Clean"][round];
        assert!(err.contains(last), "{last} in {err}");
    }
}

#[test]
fn startup_detects_an_unclean_shutdown() {
    let dir = tempfile::tempdir().unwrap();
    serve(dir.path()).kill();
    let mut broker = serve(dir.path());
    assert_eq!(broker.terminate().code(), Some(0));
    let err = broker.log();
    assert!(err.contains("epoch=2 last_shutdown=Unclean"), "{err}");
}

#[test]
fn a_second_broker_on_the_same_directory_reports_the_lock_holder() {
    let dir = tempfile::tempdir().unwrap();
    let mut broker = serve(dir.path());
    let (code, out, err) = output(millrace(dir.path()));
    assert_eq!((code, out.as_str()), (Some(3), ""));
    assert!(err.contains(&format!("(process {})", broker.id())), "{err}");
    let (code, out, _) = output(millrace(dir.path()).arg("check"));
    assert_eq!(code, Some(3));
    assert!(out.contains("in use by another broker"), "{out}");
    assert_eq!(
        broker.terminate().code(),
        Some(0),
        "the running broker is unaffected"
    );
}

#[test]
fn a_port_in_use_is_reported_before_files_are_created() {
    let dir = tempfile::tempdir().unwrap();
    let occupied_socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let address = occupied_socket.local_addr().unwrap().to_string();
    let command = Launcher::new(env!("CARGO_BIN_EXE_millrace"))
        .data_dir(dir.path())
        .args(["--http", "none", "--kafka", "none", "--quic", &address]);
    let (code, out, err) = output(command);
    assert_eq!((code, out.as_str()), (Some(3), ""));
    assert!(
        err.contains(&format!("cannot listen on {address}/udp for quic")),
        "{err}"
    );
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
}

#[test]
fn an_invalid_configuration_exits_with_2_and_names_the_location() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("millrace.toml");
    std::fs::write(&file, "num.partition = 3\n").unwrap();
    let (code, out, err) = output(millrace(dir.path()).arg("--config").arg(&file));
    assert_eq!((code, out.as_str()), (Some(2), ""));
    assert!(
        err.contains("did you mean `num.partitions`?") && err.contains("millrace.toml"),
        "{err}"
    );
    let (code, _, err) = output(millrace(dir.path()).args(["--num-partition", "3"]));
    assert_eq!(code, Some(2));
    assert!(err.contains("--num-partitions"), "{err}");
    let (code, _, err) = output(millrace(dir.path()).env("MILLRACE_NUM_PARTITIONS", "0"));
    assert_eq!(code, Some(2));
    assert!(err.contains("MILLRACE_NUM_PARTITIONS"), "{err}");
    let (code, _, err) = output(millrace(dir.path()).args(["--log-level", "a=b=c"]));
    assert_eq!(code, Some(2), "{err}");
}

#[test]
fn config_version_and_check_print_to_standard_output() {
    let dir = tempfile::tempdir().unwrap();
    let (code, out, _) = output(
        millrace(dir.path())
            .arg("config")
            .env("MILLRACE_NODE_ID", "7"),
    );
    assert_eq!(code, Some(0));
    assert!(out.contains("node.id = 7 # MILLRACE_NODE_ID"), "{out}");
    assert!(out.contains("cores = 1 # --cores"), "{out}");
    let (code, out, _) = output(millrace(dir.path()).arg("version"));
    assert_eq!(
        (code, out),
        (Some(0), format!("millrace {}\n", env!("CARGO_PKG_VERSION")))
    );
    let (code, out, _) = output(millrace(dir.path()).arg("--version"));
    let words: Vec<_> = out.split_whitespace().take(2).collect();
    assert_eq!(code, Some(0));
    assert_eq!(words, ["millrace", env!("CARGO_PKG_VERSION")]);
    let (code, out, err) = output(millrace(dir.path()).arg("check"));
    assert_eq!(code, Some(0), "{out}{err}");
    assert!(out.ends_with("this machine can serve\n"), "{out}");
}

#[test]
fn sighup_reloads_dynamic_settings_and_reports_static_ones() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name);
    let save_pair = |name: &str| {
        let pair = rcgen::generate_simple_self_signed(vec!["broker".to_owned()]).unwrap();
        std::fs::write(path("cert.pem"), pair.cert.pem()).unwrap();
        std::fs::write(path(name), pair.signing_key.serialize_pem()).unwrap();
    };
    let configure = |extra_settings: &str| {
        let (cert, key) = (path("cert.pem"), path("key.pem"));
        let text =
            format!("tls.certificate.file = {cert:?}\ntls.key.file = {key:?}\n{extra_settings}");
        std::fs::write(path("millrace.toml"), text).unwrap();
    };
    save_pair("key.pem");
    configure("");
    let mut broker = millrace(&path("data"))
        .arg("-c")
        .arg(path("millrace.toml"))
        .start();
    configure(
        "log.level = \"debug\"\nnum.partitions = 3\nmessage.max.bytes = 5000\nshard.cache.bytes = 1048576\n",
    );
    save_pair("key.pem");
    broker.signal(libc::SIGHUP);
    broker.wait_for_log("the certificates were reloaded");
    let applied_line = broker.wait_for_log("reloaded; changed settings");
    let restart_line = broker.wait_for_log("only after a restart");
    for name in ["log.level", "num.partitions", "message.max.bytes"] {
        assert!(
            applied_line.contains(name) && !restart_line.contains(name),
            "{applied_line}{restart_line}"
        );
    }
    assert!(
        restart_line.ends_with(": shard.cache.bytes\n"),
        "{restart_line}"
    );
    let mut kafka = Kafka::connect(broker.kafka());
    assert_eq!(kafka.topic("made-after-that").partitions.len(), 3);
    let topic = configs(&mut kafka, 2, "made-after-that");
    assert_eq!(topic["max.message.bytes"], "5000");

    save_pair("key-of-another.pem");
    broker.signal(libc::SIGHUP);
    let rejected = broker.wait_for_log("the old one remains in use");
    assert!(
        rejected.contains("ERROR") && rejected.contains("is not the key of"),
        "{rejected}"
    );

    std::fs::write(path("millrace.toml"), "\n").unwrap();
    broker.signal(libc::SIGHUP);
    broker.wait_for_log("file is empty; nothing was changed");

    std::fs::write(path("millrace.toml"), "num.partitions = many").unwrap();
    broker.signal(libc::SIGHUP);
    let rejected = broker.wait_for_log("nothing was changed");
    assert!(rejected.contains("num.partitions = `many`"), "{rejected}");
    TcpStream::connect(broker.kafka()).unwrap();
    assert_eq!(broker.terminate().code(), Some(0));
}

/// Describes the configuration of a resource. Type 2 is a topic, and type 8 a broker's loggers.
fn configs(kafka: &mut Kafka, resource_type: i8, name: &str) -> BTreeMap<String, String> {
    let request = DescribeConfigsRequest {
        resources: vec![DescribeConfigsResource {
            resource_type,
            resource_name: name.to_owned(),
            configuration_keys: None,
        }],
        include_synonyms: true,
        include_documentation: false,
    };
    let Response::DescribeConfigs(mut response) = kafka.call(4, request) else {
        panic!("unexpected response");
    };
    let result = response.results.remove(0);
    assert_eq!(result.error_code, 0, "{:?}", result.error_message);
    let configs = result.configs.into_iter();
    configs
        .map(|config| (config.name, config.value.unwrap_or_default()))
        .collect()
}

/// Sets or resets the level of a logger on broker 0.
fn set_level(kafka: &mut Kafka, logger: &str, level: Option<&str>) -> ErrorCode {
    let config = IncrementalAlterableConfig {
        name: logger.to_owned(),
        config_operation: i8::from(level.is_none()),
        value: level.map(str::to_owned),
    };
    let request = IncrementalAlterConfigsRequest {
        resources: vec![IncrementalAlterConfigsResource {
            resource_type: 8,
            resource_name: "0".to_owned(),
            configs: vec![config],
        }],
        ..Default::default()
    };
    let Response::IncrementalAlterConfigs(response) = kafka.call(1, request) else {
        panic!("unexpected response");
    };
    ErrorCode::from_i16(response.responses[0].error_code)
}

#[test]
fn kafka_tools_change_log_levels_at_run_time() {
    let dir = tempfile::tempdir().unwrap();
    let mut broker = millrace(dir.path()).args(["--log-level", "error"]).start();
    let mut kafka = Kafka::connect(broker.kafka());
    let kafka = &mut kafka;
    let levels = configs(kafka, 8, "0");
    assert!(levels.len() > 10, "{levels:?}");
    assert!(levels.values().all(|level| level == "ERROR"), "{levels:?}");

    let (parent, inner) = ("millrace_engine", "millrace_engine.shard.life");
    for (logger, level, code) in [
        (parent, Some("INFO"), ErrorCode::None),
        (inner, Some("debug"), ErrorCode::None),
        (parent, Some("LOUD"), ErrorCode::InvalidConfig),
        ("kafka.server", Some("INFO"), ErrorCode::InvalidConfig),
        ("root", None, ErrorCode::InvalidRequest),
    ] {
        assert_eq!(set_level(kafka, logger, level), code, "{logger} {level:?}");
    }
    let levels = configs(kafka, 8, "0");
    let level_of = |logger: &str| levels[logger].as_str();
    assert_eq!(level_of("root"), "ERROR");
    assert_eq!(level_of("millrace_engine.reload"), "INFO");
    assert_eq!(level_of(inner), "DEBUG");
    // Reloading an unchanged level does not reset the override.
    broker.signal(libc::SIGHUP);
    broker.wait_for_log("no setting has changed");

    assert_eq!(set_level(kafka, parent, None), ErrorCode::None);
    assert_eq!(set_level(kafka, inner, None), ErrorCode::None);
    let levels = configs(kafka, 8, "0");
    assert!(levels.values().all(|level| level == "ERROR"), "{levels:?}");
    assert_eq!(broker.terminate().code(), Some(0));
}

#[test]
fn a_broker_survives_the_loss_of_its_terminal() {
    let dir = tempfile::tempdir().unwrap();
    let (reader, writer) = std::io::pipe().unwrap();
    let command = millrace(dir.path()).configure(|it| it.stderr(writer));
    let mut broker = command.arg("serve").start();
    let kafka = broker.kafka();
    // The pipe has no reader, so every log write fails from now on.
    drop(reader);
    for _ in 0..3 {
        broker.signal(libc::SIGHUP);
        std::thread::sleep(std::time::Duration::from_millis(20));
    }
    TcpStream::connect(kafka).unwrap();
    assert_eq!(broker.terminate().code(), Some(0));
}

#[test]
fn the_wildcard_address_is_served_and_reported_as_ipv4() {
    let dir = tempfile::tempdir().unwrap();
    let command = Launcher::new(env!("CARGO_BIN_EXE_millrace"))
        .env("RUST_LOG", "other=debug")
        .args(["--cores", "1", "--http", "none", "--quic", "*:0"])
        .args(["--listeners", "PLAINTEXT://:0", "--data-dir"])
        .arg(dir.path());
    let mut broker = command.start();
    let kafka = broker.kafka();
    assert_eq!(kafka.ip().to_string(), "0.0.0.0");
    let has_ipv6 = std::net::TcpListener::bind("[::1]:0").is_ok();
    for host in ["127.0.0.1", "::1"].iter().take(1 + usize::from(has_ipv6)) {
        let mut client = TcpStream::connect((*host, kafka.port())).unwrap();
        // Metadata v1 without topics. The response has the address that the client connected to.
        client
            .write_all(b"\0\0\0\x0e\0\x03\0\x01\0\0\0\x07\0\0\0\0\0\0")
            .unwrap();
        let mut length = [0; 4];
        client.read_exact(&mut length).unwrap();
        let mut response = vec![0; u32::from_be_bytes(length) as usize];
        client.read_exact(&mut response).unwrap();
        let text = String::from_utf8_lossy(&response);
        assert!(
            text.contains(host) && !text.contains("ffff"),
            "{host} in {text:?}"
        );
    }
    assert_eq!(broker.terminate().code(), Some(0));
}

#[test]
fn the_config_command_also_prints_warnings() {
    let dir = tempfile::tempdir().unwrap();
    let (code, out, err) = output(
        millrace(dir.path())
            .arg("config")
            .env("MILLRACE_DATADIR", "/data"),
    );
    assert_eq!(code, Some(0));
    assert!(out.contains("data.dir"), "{out}");
    assert!(
        err.contains("MILLRACE_DATADIR") && err.contains("MILLRACE_DATA_DIR"),
        "{err}"
    );
    let (code, _, err) = output(millrace(dir.path()).args(["--log-level", "verbose"]));
    assert_eq!(code, Some(2));
    assert!(err.contains("error, warn, info"), "{err}");
}

#[test]
fn kafka_variables_apply_and_all_their_errors_are_reported_at_once() {
    let dir = tempfile::tempdir().unwrap();
    let command = millrace(dir.path())
        .env("KAFKA_NUM_PARTITIONS", "5")
        .env("KAFKA_SSL_KEYSTORE_PASSWORD", "opensesame")
        .arg("config");
    let (code, out, err) = output(command);
    assert_eq!(code, Some(0), "{err}");
    assert!(
        out.contains("num.partitions = 5 # KAFKA_NUM_PARTITIONS"),
        "{out}"
    );
    assert!(!out.contains("opensesame"), "{out}");

    let store = dir.path().join("truncated.jks");
    std::fs::write(&store, b"\xFE\xED\xFE\xED\0\0").unwrap();
    let command = millrace(dir.path())
        .env("KAFKA_LISTENERS", "SSL://127.0.0.1:0,INSIDE://127.0.0.1:0")
        .env("KAFKA_SSL_KEYSTORE_LOCATION", &store)
        .env("KAFKA_SSL_KEYSTORE_PASSWORD", "opensesame")
        .env("KAFKA_SSL_CLIENT_AUHT", "required");
    let (code, out, err) = output(command);
    assert_eq!((code, out.as_str()), (Some(2), ""));
    for part in [
        "3 errors",
        "INSIDE",
        "truncated.jks",
        "KAFKA_SSL_CLIENT_AUHT",
    ] {
        assert!(err.contains(part), "{part} in {err}");
    }
    assert!(!err.contains("opensesame"), "{err}");
}
