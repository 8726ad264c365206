//! Tests listeners, Kafka's variables and security settings through whole configurations.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
use std::path::Path;

use millrace_net::tls::TlsVersion;

use super::super::{ConfigError, Effective, Layers, Security};
use super::*;

const PLAIN: &str = "org.apache.kafka.common.security.plain.PlainLoginModule required";

const THREE_VOTERS: &str = "node.id=1
process.roles=broker,controller
cluster.id=AAECAwQFBgcICQoLDA0ODw
listeners=PLAINTEXT://:9092,CONTROLLER://:9093
controller.listener.names=CONTROLLER
controller.quorum.voters=1@k1:9093,2@k2:9093,3@k3:9093
";

/// Returns the layers of a properties file and of variables, each given as `NAME=value` lines.
fn layers(file: &str, variables: &str) -> Layers {
    let pairs = variables
        .lines()
        .filter_map(|line| line.trim().split_once('='));
    let layers = Layers::default().toml(file, Path::new("server.properties"));
    layers
        .unwrap()
        .environment(pairs.map(|(name, text)| (name.to_owned(), text.to_owned())))
}

#[track_caller]
fn build_config(file: &str, variables: &str) -> Effective {
    layers(file, variables).build().unwrap()
}

#[track_caller]
fn rejection(file: &str, variables: &str) -> String {
    match layers(file, variables).build() {
        Ok(_) => panic!("accepted: {file}\n{variables}"),
        Err(error) => error.to_string(),
    }
}

/// Describes each listener as `NAME PROTOCOL address advertised users`.
fn describe_listeners(config: &Config) -> Vec<String> {
    let describe = |listener: KafkaListener| {
        let advertised = listener
            .advertised
            .map(|(host, port)| format!("{host}:{port}"));
        let users = listener.plain_users.iter();
        let users: Vec<_> = users
            .map(|(name, it)| format!(" {name}={}", it.expose()))
            .collect();
        let (name, protocol, address) = (listener.name, listener.protocol, listener.bind[0]);
        let advertised = advertised.as_deref().unwrap_or("-");
        format!(
            "{name} {protocol:?} {address} {advertised}{}",
            users.concat()
        )
    };
    config.kafka_listeners().into_iter().map(describe).collect()
}

#[test]
fn advertised_listeners_are_matched_by_name_and_the_inter_broker_one_is_first() {
    let file = "listeners=outside://:9092,INSIDE://localhost:19092
        advertised.listeners=INSIDE://kafka:19092,OUTSIDE://localhost:9092
        listener.security.protocol.map=INSIDE:PLAINTEXT,OUTSIDE:plaintext
        inter.broker.listener.name=INSIDE";
    let expected = [
        "INSIDE Plaintext 127.0.0.1:19092 kafka:19092",
        "OUTSIDE Plaintext 0.0.0.0:9092 localhost:9092",
    ];
    assert_eq!(describe_listeners(&build_config(file, "").config), expected);
}

#[test]
fn variables_set_properties_and_listeners_follow_the_advertised_ones() {
    let variables = "KAFKA_ADVERTISED_LISTENERS=\"PLAINTEXT://kafka:29092\"
        KAFKA_LOG_RETENTION_HOURS=3
        KAFKA_MESSAGE_MAX_BYTES=50000000
        KAFKA_NUM_PARTITIONS=2
        KAFKA_CFG_NUM_PARTITIONS=3
        KAFKA_SUPER_USERS=
        KAFKA_PORT=tcp://10.0.0.1:9092
        KAFKA_SSL_SERVICE_HOST=10.0.0.1
        KAFKA_HEAP_OPTS=-Xmx1G
        KAFKA_JMX_PORT=9101";
    let Effective {
        config, warnings, ..
    } = build_config("num.partitions=9", variables);
    assert_eq!(
        describe_listeners(&config),
        ["KAFKA Adaptive 0.0.0.0:29092 kafka:29092"]
    );
    assert_eq!(config.topic_defaults().retention_ms, Some(3 * 3_600_000));
    assert_eq!(config.message_max_bytes.0, 50_000_000);
    assert_eq!(config.num_partitions.get(), 3);
    assert_eq!(
        warnings,
        ["these are not broker settings and are ignored: KAFKA_JMX_PORT"]
    );
    let with_override = format!("{variables}\nMILLRACE_NUM_PARTITIONS=4");
    let config = build_config("kafka=127.0.0.1:1\nlog.retention.ms=5", &with_override).config;
    assert_eq!(
        describe_listeners(&config),
        ["KAFKA Adaptive 127.0.0.1:1 kafka:29092"]
    );
    assert_eq!(config.num_partitions.get(), 4);
    assert_eq!(config.topic_defaults().retention_ms, Some(5));
}

#[test]
fn a_listener_gets_its_users_however_its_name_is_spelled() {
    let file = "listeners=SASL_PLAINTEXT://:9092\nsasl.enabled.mechanisms=PLAIN\n";
    let module = format!("{PLAIN} user_app=\"secret\";");
    let property = format!("{file}listener.name.sasl_plaintext.plain.sasl.jaas.config={module}");
    for (file, variables) in [
        (property.clone(), String::new()),
        (
            format!("# Mac OS\r{}", property.replace('\n', "\r")),
            String::new(),
        ),
        (
            file.to_owned(),
            format!("KAFKA_LISTENER_NAME_SASL__PLAINTEXT_PLAIN_SASL_JAAS_CONFIG={module}"),
        ),
        (
            file.to_owned(),
            format!("KAFKA_CFG_LISTENER_NAME_SASL_PLAINTEXT_PLAIN_SASL_JAAS_CONFIG='{module}'"),
        ),
        (
            file.to_owned(),
            "KAFKA_CLIENT_USERS=app\nKAFKA_CLIENT_PASSWORDS=secret".to_owned(),
        ),
    ] {
        let config = build_config(&file, &variables).config;
        assert_eq!(
            describe_listeners(&config),
            ["SASL_PLAINTEXT SaslPlaintext 0.0.0.0:9092 - app=secret"]
        );
        assert_eq!(
            config.named_listeners[0].mechanisms,
            Some(vec![Mechanism::Plain])
        );
    }
}

#[test]
fn a_jaas_file_has_a_section_for_a_listener_or_for_all() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("jaas.conf");
    let file = "listeners=A://:1,B://:2,C://:3\nlistener.security.protocol.map=A:SASL_SSL,B:SASL_SSL,C:PLAINTEXT";
    let options = format!(
        "KAFKA_OPTS=-Xss1m -Djava.security.auth.login.config={}",
        path.display()
    );
    let sections = format!(
        "\u{feff}KafkaServer {{ {PLAIN} user_all=x; }};\r\nb.KafkaServer {{ {PLAIN} user_b=y; }};"
    );
    std::fs::write(&path, &sections).unwrap();
    let expected = [
        "A SaslSsl 0.0.0.0:1 - all=x",
        "B SaslSsl 0.0.0.0:2 - b=y",
        "C Plaintext 0.0.0.0:3 -",
    ];
    assert_eq!(
        describe_listeners(&build_config(file, &options).config),
        expected
    );
    std::fs::write(&path, sections.replace("b.Kafka", "d.Kafka")).unwrap();
    assert!(rejection(file, &options).contains("no listener reads it"));
    std::fs::remove_file(&path).unwrap();
    assert!(rejection(file, &options).contains("cannot read"));
    let of_a = format!("{file}\nlistener.name.a.plain.sasl.jaas.config={PLAIN} user_a=x;");
    assert!(rejection(&of_a, &options).contains("cannot read"));
    let of_both = format!("{of_a}\nsasl.jaas.config={PLAIN} user_b=y;");
    let listeners = describe_listeners(&build_config(&of_both, &options).config);
    assert_eq!(listeners[..2], ["A SaslSsl 0.0.0.0:1 - a=x", expected[1]]);
    // Only PLAIN needs the file, and the adaptive port would be open without it.
    let scram = format!("{file}\nsasl.enabled.mechanisms=SCRAM-SHA-512");
    for file in [&scram, &file.replace("SASL_SSL", "PLAINTEXT")] {
        let warnings = build_config(file, &options).warnings.concat();
        assert!(warnings.contains("does not exist"), "{file}");
    }
    assert!(rejection("", &options).contains("cannot read"));
}

#[test]
fn an_empty_host_and_an_authorizer_keep_the_adaptive_port() {
    let file = "listeners=PLAINTEXT://:9092\nadvertised.listeners=PLAINTEXT://:9092
        authorizer.class.name=kafka.security.authorizer.AclAuthorizer";
    let config = build_config(file, "").config;
    assert_eq!(
        describe_listeners(&config),
        ["KAFKA Adaptive 0.0.0.0:9092 :9092"]
    );
    assert_eq!(
        (config.has_authorizer, config.security),
        (true, Security::Auto)
    );
}

#[test]
fn a_plaintext_controller_listener_forms_a_cluster_without_certificates() {
    let Effective {
        config, warnings, ..
    } = build_config(THREE_VOTERS, "");
    let cluster = config.cluster().unwrap();
    assert!(config.derives_peer_keys && cluster.files.is_none());
    assert_eq!(cluster.id.0, std::array::from_fn(|at| at as u8));
    assert_eq!(config.quic.to_string(), "0.0.0.0:9093");
    assert_eq!(config.quic_endpoint(config.quic), ("k1".to_owned(), 9093));
    assert!(
        warnings.concat().contains("trusts every host"),
        "{warnings:?}"
    );
    let stored = cluster.id.to_string();
    assert_eq!(
        config.cluster_id_for_kafka_clients(&stored),
        "AAECAwQFBgcICQoLDA0ODw"
    );
    assert_eq!(config.cluster_id_for_kafka_clients("other"), "other");

    let observer = "KAFKA_NODE_ID=4\nKAFKA_PROCESS_ROLES=broker\nKAFKA_LISTENERS=PLAINTEXT://:9092
        KAFKA_ADVERTISED_LISTENERS=PLAINTEXT://k4:9092";
    let config = build_config(THREE_VOTERS, observer).config;
    assert_eq!(config.quic_endpoint(config.quic), ("k4".to_owned(), 9644));
    let secured = rejection(
        THREE_VOTERS,
        "KAFKA_LISTENER_SECURITY_PROTOCOL_MAP=CONTROLLER:SSL",
    );
    assert!(
        secured.contains("millctl certs") && !secured.contains("errors"),
        "{secured}"
    );
}

#[test]
fn a_sasl_controller_listener_needs_a_password() {
    let file = format!(
        "{THREE_VOTERS}listener.security.protocol.map=CONTROLLER:SASL_PLAINTEXT
        sasl.mechanism.controller.protocol=PLAIN"
    );
    let password = |variables: &str| {
        let Effective {
            config, warnings, ..
        } = build_config(&file, variables);
        assert!(config.derives_peer_keys && config.quic.port() == 9093);
        assert!(
            !warnings.concat().contains("no effect: sasl.mech"),
            "{warnings:?}"
        );
        assert!(
            !warnings.concat().contains("listener.name."),
            "{warnings:?}"
        );
        config.controller_password.unwrap().expose().to_owned()
    };
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("jaas.conf");
    let general = format!("KafkaServer {{ {PLAIN} password=general; }};");
    std::fs::write(&path, &general).unwrap();
    let variable = "KAFKA_CONTROLLER_PASSWORD=variable";
    assert_eq!(password(variable), "variable");
    let options = format!(
        "{variable}\nKAFKA_OPTS=-Djava.security.auth.login.config={}",
        path.display()
    );
    assert_eq!(password(&options), "general");
    let sections = format!("{general} controller.KafkaServer {{ {PLAIN} password=own; }};");
    std::fs::write(&path, sections).unwrap();
    assert_eq!(password(&options), "own");
    let inline = format!("KAFKA_LISTENER_NAME_CONTROLLER_PLAIN_SASL_JAAS_CONFIG={PLAIN}");
    assert_eq!(
        password(&format!("{options}\n{inline} password=inline;")),
        "inline"
    );

    for variables in [
        String::new(),
        format!("{variable}\n{inline} user_a=b;"),
        format!("{inline} password=\"\";"),
        format!("{inline} password=\"${{PASSWORD}}\";"),
        format!("{variable}\nKAFKA_SASL_MECHANISM_CONTROLLER_PROTOCOL=GSSAPI"),
        format!("{variable}\nKAFKA_LISTENER_SECURITY_PROTOCOL_MAP=CONTROLLER:SASL_SSL"),
    ] {
        let error = rejection(&file, &variables);
        assert!(error.contains("millctl certs"), "{variables}: {error}");
    }
    // Running clusters with a PLAINTEXT listener must keep their keys.
    assert_eq!(
        build_config(THREE_VOTERS, variable)
            .config
            .controller_password,
        None
    );

    let warns = |file: &str| {
        build_config(file, variable)
            .warnings
            .concat()
            .contains("no effect: KAFKA_CONTROLLER_PASSWORD")
    };
    assert!(warns(THREE_VOTERS) && !warns(&file));

    let running = build_config(&file, variable).config;
    let next = build_config(&file, "KAFKA_CONTROLLER_PASSWORD=new").config;
    let pending = super::super::differences(&running.updated(&next), &next);
    assert_eq!(pending, ["the password of the controller listener"]);
}

#[test]
fn initial_controllers_are_the_voters() {
    let file = "node.id=1\nlisteners=PLAINTEXT://:9092,CONTROLLER://:9093
        controller.quorum.bootstrap.servers=k0:9093,k1:9093";
    let config = build_config(
        file,
        "KAFKA_INITIAL_CONTROLLERS=0@k0:9093:AAECAwQFBgcICQoLDA0ODw,1@[::1]:9093:",
    )
    .config;
    let voters = config
        .cluster()
        .unwrap()
        .voters
        .iter()
        .map(ToString::to_string);
    assert_eq!(voters.collect::<Vec<_>>(), ["0@k0:9093", "1@[::1]:9093"]);
    assert_eq!(config.probe_address, None);
    let variables = "KAFKA_INITIAL_CONTROLLERS=1@k1:9093:a\nMILLRACE_LOG_KAFKA_READY_LINES=true";
    let config = build_config(file, variables).config;
    assert!(config.cluster().is_none());
    assert_eq!(config.probe_address.unwrap().to_string(), "0.0.0.0:9093");
}

#[test]
fn loopback_listeners_confine_the_native_port_of_a_standalone_broker() {
    let (local, wildcard) = ("127.0.0.1:9644", "0.0.0.0:9644");
    let single_listener = "listeners=PLAINTEXT://localhost:9092";
    for (file, variables, quic) in [
        (single_listener, "", local),
        (
            single_listener,
            "KAFKA_CONTROLLER_QUORUM_VOTERS=1@localhost:9093",
            local,
        ),
        (
            "",
            "KAFKA_LISTENERS=PLAINTEXT://[::1]:1,SSL://127.0.0.1:2",
            local,
        ),
        ("", "KAFKA_LISTENERS=PLAINTEXT://[::1]:1,SSL://:2", wildcard),
        (
            "",
            "KAFKA_ADVERTISED_LISTENERS=PLAINTEXT://localhost:1",
            wildcard,
        ),
        ("", "MILLRACE_KAFKA=127.0.0.1:9092", wildcard),
        (single_listener, "MILLRACE_QUIC=:9644", wildcard),
        (
            single_listener,
            "MILLRACE_ADVERTISED_QUIC=k1:9644",
            wildcard,
        ),
        (
            THREE_VOTERS,
            "KAFKA_NODE_ID=4\nKAFKA_LISTENERS=PLAINTEXT://localhost:1\nKAFKA_ADVERTISED_LISTENERS=PLAINTEXT://k4:1",
            wildcard,
        ),
    ] {
        let effective = build_config(file, variables);
        assert_eq!(
            effective.config.quic.to_string(),
            quic,
            "{file} {variables}"
        );
        let is_printed = effective.to_toml().contains("\nquic = \"127.0.0.1:9644\"");
        assert_eq!(is_printed, quic == local, "{file} {variables}");
    }
}

#[test]
fn unprefixed_variables_apply_only_with_kafka_variables() {
    let unprefixed = "CLUSTER_ID=MkU3OEVBNTcwNTJENDM2Qk\nNODE_ID=7\nNODE_ROLE=combined
        CREATE_TOPICS=orders:3:1:compact\nKAFKA_PORT=tcp://10.0.0.1:9092\nKAFKA_BOOTSTRAP_SERVERS=a:1";
    assert_eq!(
        build_config("", unprefixed).config,
        build_config("", "").config
    );
    let variables = format!("{unprefixed}\nKAFKA_CONTROLLER_QUORUM_VOTERS=7@unknown.invalid:9093");
    let config = build_config("", &variables).config;
    assert!(config.cluster().is_none());
    assert_eq!((config.node_id, config.quic.port()), (7, 9644));
    assert_eq!(
        config.kafka_cluster_id.as_deref(),
        Some("MkU3OEVBNTcwNTJENDM2Qk")
    );
    assert_eq!(config.create_topics.0[0].name, "orders");
}

#[test]
fn a_standalone_broker_adopts_the_cluster_id_only_for_a_new_directory() {
    let dir = tempfile::tempdir().unwrap();
    let id_with = |id: &str| {
        let file = format!("log.dirs={}\ncluster.id={id}", dir.path().display());
        let config = build_config(&file, "").config;
        let directory = config.open_data_dir().unwrap();
        config
            .cluster_id_for_kafka_clients(directory.cluster_id())
            .to_owned()
    };
    assert_eq!(id_with("AAECAwQFBgcICQoLDA0ODw"), "AAECAwQFBgcICQoLDA0ODw");
    assert_eq!(
        id_with("MkU3OEVBNTcwNTJENDM2Qk"),
        "000102030405060708090a0b0c0d0e0f"
    );
}

#[test]
fn tls_settings_of_a_listener_override_the_brokers() {
    let file = "listeners=SSL://:1,SASL_SSL://:2
        ssl.keystore.location=/k.jks\nssl.keystore.password=\"quoted\"\nssl.truststore.location=\"/t.jks\"
        ssl.client.auth=REQUIRED\nssl.enabled.protocols=TLSv1.1,TLSv1.3
        listener.name.sasl_ssl.ssl.keystore.key=KEY\\nTEXT\nlistener.name.sasl_ssl.ssl.keystore.certificate.chain=CHAIN
        listener.name.sasl_ssl.max.connections=5\nlistener.name.sasl_ssl.plain.connections.max.reauth.ms=90000";
    let listeners = build_config(file, "").config.kafka_listeners();
    let expected = TlsOptions {
        key: Some(KeySource::Store {
            path: "/k.jks".into(),
            password: Some(Password::new("\"quoted\"")),
            key_password: None,
        }),
        trust: Some(TrustSource::Store {
            path: "/t.jks".into(),
            password: None,
        }),
        client_auth: ClientAuth::Required,
        versions: vec![TlsVersion::V1_3],
        cipher_suites: Vec::new(),
    };
    assert_eq!(listeners[0].tls, expected);
    let inline = KeySource::InlinePem {
        certificate: "CHAIN".to_owned(),
        key: Password::new("KEY\nTEXT"),
        key_password: None,
    };
    assert_eq!(listeners[1].tls.key, Some(inline));
    assert_eq!(listeners[1].tls.client_auth, ClientAuth::None);
    assert_eq!(
        (listeners[1].max_connections, listeners[1].max_reauth_ms),
        (Some(5), Some(90_000))
    );
}

#[test]
fn container_image_variables_locate_stores_and_passwords() {
    let dir = tempfile::tempdir().unwrap();
    let credentials = dir.path().join("creds");
    std::fs::write(&credentials, "secret\r\n").unwrap();
    let apache = format!(
        "KAFKA_ADVERTISED_LISTENERS=SSL://kafka:9093\nKAFKA_SSL_KEYSTORE_FILENAME=k.jks
        KAFKA_SSL_KEYSTORE_CREDENTIALS={}\nKAFKA_SSL_TRUSTSTORE_CREDENTIALS=unused
        KAFKA_SECURITY_PROTOCOL=SSL\nKAFKA_SSL_ENABLED_MECHANISMS=PLAIN,SSL",
        credentials.display()
    );
    let store = KeySource::Store {
        path: "/etc/kafka/secrets/k.jks".into(),
        password: Some(Password::new("secret")),
        key_password: None,
    };
    assert_eq!(
        build_config("", &apache).config.named_listeners[0].tls.key,
        Some(store)
    );
    let bitnami = "KAFKA_CFG_LISTENERS=SSL://:9093\nKAFKA_TLS_TYPE=PEM\nKAFKA_CERTS_DIR=/certs";
    let tls = build_config("", bitnami)
        .config
        .kafka_listeners()
        .remove(0)
        .tls;
    assert_eq!(tls.client_auth, ClientAuth::Required);
    let mut files = tls.files();
    files.sort();
    let expected = [
        "/certs/kafka.keystore.key",
        "/certs/kafka.keystore.pem",
        "/certs/kafka.truststore.pem",
    ];
    assert_eq!(files, expected.map(Path::new));
    let config = build_config("", &format!("{bitnami}\nKAFKA_TLS_SSL_CLIENT_AUTH=none")).config;
    assert!(config.named_listeners[0].allows_anonymous());
}

#[test]
fn bitnami_requires_client_certificates_wherever_the_key_comes_from() {
    let bitnami = "KAFKA_CFG_LISTENERS=SSL://:9093
        KAFKA_CERTS_DIR=/certs
        KAFKA_CERTIFICATE_PASSWORD=secret";
    let tls = |extra: &str| {
        let config = build_config("", &format!("{bitnami}\n{extra}")).config;
        config.kafka_listeners().remove(0).tls
    };
    let with_store = tls("KAFKA_CFG_SSL_KEYSTORE_LOCATION=/own.jks");
    assert_eq!(with_store.client_auth, ClientAuth::Required);
    let expected = KeySource::Store {
        path: "/own.jks".into(),
        password: Some(Password::new("secret")),
        key_password: Some(Password::new("secret")),
    };
    assert_eq!(with_store.key, Some(expected));

    let with_broker_key = tls("MILLRACE_TLS_CERTIFICATE_FILE=/a.pem\nMILLRACE_TLS_KEY_FILE=/a.key");
    assert_eq!(with_broker_key.client_auth, ClientAuth::Required);
    assert_eq!(
        with_broker_key.files(),
        [Path::new("/certs/kafka.truststore.jks")]
    );

    let without_client_auth =
        tls("KAFKA_CFG_SSL_KEYSTORE_LOCATION=/own.jks\nKAFKA_TLS_CLIENT_AUTH=none");
    assert_eq!(without_client_auth.client_auth, ClientAuth::None);
}

#[test]
fn a_command_for_the_voters_is_rejected() {
    let reason = rejection("", "KAFKA_CONTROLLER_QUORUM_VOTERS_COMMAND=cat /voters");
    assert!(reason.contains("runs no commands"), "{reason}");
}

#[test]
fn listeners_that_follow_from_the_advertised_ones_keep_an_explicit_host() {
    let variables = "MILLRACE_KAFKA=127.0.0.1:9092
        KAFKA_ADVERTISED_LISTENERS=A://a:1,B://b:2
        KAFKA_LISTENER_SECURITY_PROTOCOL_MAP=A:PLAINTEXT,B:PLAINTEXT";
    let expected = ["A Plaintext 127.0.0.1:1 a:1", "B Plaintext 127.0.0.1:2 b:2"];
    assert_eq!(
        describe_listeners(&build_config("", variables).config),
        expected
    );
}

#[test]
fn listener_token_settings_apply_to_the_broker() {
    let prefix = "listener.name.sasl_ssl.oauthbearer.sasl.oauthbearer";
    let file = format!(
        "listeners=SASL_SSL://:1,SASL_PLAINTEXT://:2\nsasl.enabled.mechanisms=OAUTHBEARER
        {prefix}.jwks.endpoint.url=file:///keys.json\n{prefix}.expected.issuer=i\n{prefix}.expected.audience=a\n"
    );
    assert!(rejection(&file, "").contains("a broker has one issuer"));
    let other = "KAFKA_LISTENER_NAME_SASL__PLAINTEXT_SASL_ENABLED_MECHANISMS=SCRAM-SHA-512";
    assert!(build_config(&file, other).config.has_issuer());
}

#[test]
fn unsupported_security_settings_prevent_startup() {
    let two = "listeners=A://:1,B://:2\nlistener.security.protocol.map=A:PLAINTEXT,B:PLAINTEXT\n";
    let users = format!("KAFKA_SASL_JAAS_CONFIG={PLAIN} user_a=b;");
    let provided =
        format!("config.providers=env\nsasl.jaas.config={PLAIN} user_a=\"x${{env:P}}\";");
    for (file, variables, reason) in [
        ("listeners=MTLS://:1", "", "MTLS has no security protocol"),
        (
            "listeners=A://:1,PLAINTEXT://:2",
            "",
            "A has no security protocol",
        ),
        (
            "listeners=A://:1",
            "KAFKA_LISTENER_SECURITY_PROTOCOL_MAP=AA:SSL",
            "A has no security protocol",
        ),
        (
            "listeners=A://:1",
            "KAFKA_LISTENER_SECURITY_PROTOCOL_MAP=A:SASL-SSL",
            "`A:SASL-SSL` is not",
        ),
        (
            "listener.security.protocol.map=PLAINTEXT:SSL",
            "",
            "set listeners too",
        ),
        ("listeners=SSL://:1,PLAINTEXT://:1", "", "both use port 1"),
        (
            "listeners=SSL://:1,ssl://:2",
            "",
            "two listeners are named SSL",
        ),
        ("listeners=SSL://:9645", "", "http"),
        (
            "advertised.listeners=SASL_SSL://a:1",
            "",
            "not among the names",
        ),
        (
            "listeners=SSL://:1\nadvertised.listeners=SSL://0.0.0.0:1",
            "",
            "cannot connect",
        ),
        (
            two,
            "KAFKA_INTER_BROKER_LISTENER_NAME=C",
            "C is not an advertised",
        ),
        (
            two,
            "KAFKA_SSL_CLIENT_AUTH=required",
            "would be served without it",
        ),
        (two, users.as_str(), "would be served without it"),
        (
            two,
            "KAFKA_LISTENER_NAME_A_SSL_CLIENT_AUTH=required",
            "has no TLS",
        ),
        (
            two,
            "KAFKA_LISTENER_NAME_C_SSL_CLIENT_AUTH=required",
            "listeners: A, B",
        ),
        (
            two,
            "KAFKA_MAX_CONNECTION_CREATION_RATE=5",
            "for each listener",
        ),
        (
            two,
            "MILLRACE_SECURITY=required",
            "serves anonymous clients",
        ),
        (
            "listeners=SASL_SSL://:1\nsecurity=open",
            "",
            "open contradicts",
        ),
        ("listeners=SASL_SSL://:1\nkafka=none", "", "turns off"),
        ("ssl.client.auth=required", "", "no CA"),
        (
            "ssl.client.auht=required",
            "",
            "did you mean `ssl.client.auth`",
        ),
        (
            "",
            "KAFKA_SLL_CLIENT_AUTH=required",
            "did you mean `ssl.client.auth`",
        ),
        (
            "",
            "KAFKA_LISTENER=SASL_SSL://:1",
            "did you mean `listeners`",
        ),
        (
            "",
            "KAFKA_LISTNER_NAME_A_SSL_CLIENT_AUTH=required",
            "unknown key",
        ),
        (
            "",
            "KAFKA_AUTHORISER_CLASS_NAME=a.B",
            "authorizer.class.name",
        ),
        ("", "MILLRACE_SECURTY=required", "did you mean `security`"),
        (
            "",
            "KAFKA_CLIENT_USERS=a,b\nKAFKA_CLIENT_PASSWORDS=c",
            "2 users",
        ),
        (
            "",
            "KAFKA_OPTS=-Djdk.tls.server.protocols=TLSv1.3",
            "ssl.enabled.protocols",
        ),
        (
            "ssl.enabled.protocols=TLSv1.1",
            "",
            "TLSv1.2, TLSv1.3 or both",
        ),
        (
            "listeners=SASL_SSL://:1\nsasl.enabled.mechanisms=GSSAPI",
            "",
            "Kerberos",
        ),
        ("sasl.enabled.mechanisms=OAUTHBEARER", "", "unsigned tokens"),
        (
            "sasl.oauthbearer.jwks.endpoint.url=file:///k",
            "",
            "expected.issuer",
        ),
        (
            "sasl.jaas.config=com.example.Ldap required;",
            "",
            "Java plugins",
        ),
        ("sasl.server.max.receive.size=1024", "", "cannot be obeyed"),
        (
            "ssl.principal.mapping.rules=RULE:.*(?=a)/b/",
            "",
            "ssl.principal.mapping.rules",
        ),
        ("ssl.keystore.key=KEY", "", "ssl.keystore.certificate.chain"),
        ("https.client.auth=required", "", "https.enable"),
        (provided.as_str(), "", "config.providers"),
        ("process.roles=controller", "", "brokers only"),
        (
            "controller.quorum.bootstrap.servers=a:1,b:1",
            "",
            "millctl certs",
        ),
        (
            "process.roles=broker\nnode.id=2\ncontroller.quorum.voters=1@a:1",
            "",
            "only voter",
        ),
    ] {
        let error = rejection(file, variables);
        assert!(error.contains(reason), "{file} {variables}: {error}");
    }
}

#[test]
fn harmless_settings_of_the_previous_release_start_with_a_warning() {
    for (file, warning) in [
        ("sasl.enabled.mechanisms=GSSAPI", "GSSAPI is not supported"),
        ("connection.failed.authentication.delay.ms=1000", "100 ms"),
        (
            "security=open\nauthorizer.class.name=kafka.security.authorizer.AclAuthorizer",
            "ACLs are NOT enforced",
        ),
        ("advertised.listeners=PLAINTEXT://0.0.0.0:9092", "wildcard"),
        ("listeners=INTERNAL://:1", "served as PLAINTEXT"),
        (
            "listener.name.other.ssl.client.auth=none",
            "unknown listener",
        ),
        (
            "listener.name.other.num.network.threads=3",
            "unknown listener",
        ),
        ("ssl.keystore.location=null\nssl.provider=null", "not set"),
    ] {
        let Effective {
            config, warnings, ..
        } = build_config(file, "");
        assert!(warnings.concat().contains(warning), "{file}: {warnings:?}");
        assert!(config.named_listeners.is_empty(), "{file}");
        assert_eq!(
            config.adaptive_listener,
            KafkaListener::adaptive(),
            "{file}"
        );
    }
    build_config(
        THREE_VOTERS,
        "KAFKA_ADVERTISED_LISTENERS=PLAINTEXT://k1:9092,CONTROLLER://0.0.0.0:9093",
    );
}

#[test]
fn a_file_with_all_defaults_of_kafka_is_accepted() {
    let defaults = crate::catalogue::brokers().filter_map(|setting| {
        let default = setting.row.default?;
        Some(format!("{}={default}", setting.row.name))
    });
    let mut lines: Vec<String> = defaults.collect();
    lines.push("sasl.enabled.mechanisms=GSSAPI".to_owned());
    assert!(
        build_config(&lines.join("\n"), "")
            .config
            .named_listeners
            .is_empty()
    );
}

#[test]
fn a_dynamic_quorum_is_accepted_only_if_its_controller_can_be_this_node() {
    let file = |server: &str| {
        format!(
            "process.roles=broker,controller\nnode.id=1\nlisteners=PLAINTEXT://:9092,CONTROLLER://:9093
            advertised.listeners=PLAINTEXT://clients.example:9092,CONTROLLER://own.example:19093
            controller.quorum.bootstrap.servers={server}"
        )
    };
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap();
    let by_name = format!("{}.example:9093", name.trim());
    for address in [
        "localhost:9093",
        "127.0.0.1:9093",
        "[::1]:9093",
        "OWN.example:19093",
        "clients.example:9093",
        by_name.as_str(),
    ] {
        assert!(
            build_config(&file(address), "").config.cluster().is_none(),
            "{address}"
        );
    }
    for other in ["other.example:9093", "own.example:29093", "192.0.2.1:9093"] {
        assert!(
            rejection(&file(other), "").contains("dynamic quorum"),
            "{other}"
        );
    }
}

#[test]
fn security_variables_are_rejected_in_a_file() {
    for line in [
        "KAFKA_LISTENERS=SASL_PLAINTEXT://:9092",
        "KAFKA_CFG_ADVERTISED_LISTENERS: SSL://a:1",
        "export KAFKA_SSL_CLIENT_AUTH=required",
        "- KAFKA_AUTHORIZER_CLASS_NAME=a.B",
        "KAFKA_OPTS=-Djava.security.auth.login.config=/jaas.conf",
        "KAFKA_CLIENT_USERS=app",
        "MILLRACE_SECURITY=required",
    ] {
        assert!(
            rejection(line, "").contains("is an environment variable"),
            "{line}"
        );
    }
    let harmless = build_config("KAFKA_HEAP_OPTS=-Xmx1G\nKAFKA_OPTS=-Xss1m", "");
    assert!(harmless.warnings.concat().contains("KAFKA_HEAP_OPTS"));
}

#[test]
fn all_errors_are_reported_at_once() {
    let file = "listeners=SSL://:1,A://:2\nnum.partitions=none\nlog.dirs=/a,/a\nnum.partition=1
        ssl.keystore.location=/missing/k.jks\nssl.truststore.location=/missing/t.jks\nssl.client.auth=required
        ssl.principal.mapping.rules=RULE:a";
    let error = layers(file, "")
        .with_certificate_checks()
        .build()
        .unwrap_err();
    assert!(
        matches!(&error, ConfigError::Multiple(errors) if errors.len() == 7),
        "{error}"
    );
    let error = error.to_string();
    assert!(
        error.contains("k.jks") && error.contains("t.jks"),
        "{error}"
    );
}

#[test]
fn secrets_are_never_printed_and_the_rest_can_be_read_back() {
    let public = "listeners=SASL_SSL://:1,PLAINTEXT://:2\nadvertised.listeners=SASL_SSL://:0,PLAINTEXT://a:2
        ssl.keystore.location=/k\nlistener.name.sasl_ssl.max.connections=3\nmax.connections.per.ip=2147483647\n";
    let effective = build_config(public, "");
    let reload = |text: &str| {
        Layers::default()
            .toml(text, Path::new("a.toml"))
            .unwrap()
            .build()
    };
    assert_eq!(
        reload(&effective.to_toml()).unwrap().config,
        effective.config
    );

    let secrets = format!(
        "KAFKA_SSL_KEYSTORE_PASSWORD=SECRET\nKAFKA_SASL_PASSWORD=SECRET\nKAFKA_CERTIFICATE_PASSWORD=SECRET
        KAFKA_LISTENER_NAME_SASL__SSL_PLAIN_SASL_JAAS_CONFIG={PLAIN} user_a=\"SECRET\";"
    );
    let layers = layers(public, &secrets);
    let effective = layers.clone().build().unwrap();
    let printed = format!("{layers:?} {effective:?} {}", effective.to_toml());
    assert!(!printed.contains("SECRET"), "{printed}");
    assert!(
        reload(&effective.to_toml())
            .unwrap_err()
            .to_string()
            .contains("real value")
    );
    let broken = Layers::default().toml("ssl.key.password = \"SECRET", Path::new("a.toml"));
    assert!(!broken.unwrap_err().to_string().contains("SECRET"));
}

#[test]
fn malformed_configurations_never_panic_or_lose_a_protocol() {
    let mut random = fastrand::Rng::with_seed(39);
    let pieces = [",", ":", "://", "@", "[::]", "\"", "\\", "ä", " ", "=", ""];
    for _ in 0..500 {
        let mut lines: Vec<String> = THREE_VOTERS.lines().map(str::to_owned).collect();
        lines.push("advertised.listeners=SASL_SSL://a:1,CONTROLLER://k1:9093".to_owned());
        lines.push("listener.security.protocol.map=CONTROLLER:PLAINTEXT".to_owned());
        lines.push("listener.name.sasl_ssl.ssl.enabled.protocols=TLSv1.3".to_owned());
        // The addresses stay intact, because a damaged one would be looked up as a host name.
        lines[3] = "listeners=SASL_SSL://:9092,CONTROLLER://:9093".to_owned();
        let line = &mut lines[[0, 1, 2, 4, 5, 6, 7, 8][random.usize(..8)]];
        let at = random.usize(..line.len());
        let end = line.len().min(at + random.usize(..4));
        line.replace_range(at..end, pieces[random.usize(..pieces.len())]);
        if let Ok(effective) = layers(&lines.join("\n"), "").build() {
            let listeners = effective.config.kafka_listeners();
            let mut on_port = listeners.iter().filter(|it| it.bind[0].port() == 9092);
            assert!(on_port.all(|it| !it.allows_anonymous()), "{lines:?}");
        }
    }
}
