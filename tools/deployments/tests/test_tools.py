"""Kafka's tools in health checks and init containers, and unusual values that Kafka accepts."""

from clients import Client, login
from containers import Engine, Options

VARIABLES = {
    "CLUSTER_ID": "a-cluster-of-any-length-1",
    "KAFKA_BROKER_ID": "1",
    "KAFKA_ZOOKEEPER_CONNECT": "127.0.0.1:2181",
    "KAFKA_ADVERTISED_LISTENERS": "PLAINTEXT://kafka:9092",
    "KAFKA_SCHEMA_REGISTRY_URL": "127.0.0.1:8081",
    "KAFKA_MESSAGE_MAX_BYTES": "200000000",
}


def test_tools(engine: Engine) -> None:
    server = ["--bootstrap-server", "kafka:9092"]
    create = ["kafka-topics", *server, "--create", "--topic", "orders", "--partitions=2", "--config", "retention.ms=5000"]
    broker = engine.create("kafka", Options(VARIABLES))
    init = engine.start("init", Options(command=create))
    broker.start().wait_for()
    assert init.exit_code() == 0 and "message.max.bytes is lowered" in broker.log()
    assert Client("kafka:9092").topic_setting("orders", "retention.ms") == "5000"
    assert "exists" in broker.execute(*create).stderr
    assert broker.output(*create, "--if-not-exists") == ""
    assert broker.output("/opt/kafka/bin/kafka-topics.sh", "--list", *server) == "orders\n"
    assert broker.output("kafka-topics", "--list", "--exclude-internal", *server) == "orders\n"
    quorum = broker.output("/opt/kafka/bin/kafka-metadata-quorum.sh", *server, "describe", "--status").split()
    assert quorum[:4] == ["ClusterId:", VARIABLES["CLUSTER_ID"], "LeaderId:", "1"]
    assert "Java tools" in broker.execute("kafka-get-offsets.sh", *server).stderr
    assert "Partition: 1\tLeader: 1\tReplicas: 1\tIsr: 1" in broker.output("kafka-topics", *server, "--describe", "--topic", "orders")
    assert broker.output("kafka-broker-api-versions", *server) == "kafka:9092 (id: 1 rack: null)\n"
    assert broker.output("kafka-cluster", "cluster-id", *server) == f"Cluster ID: {VARIABLES['CLUSTER_ID']}\n"
    for address, brokers, status in (("kafka:9092", "1", 0), ("kafka:9092", "2", 1), ("localhost:9093", "1", 1)):
        assert broker.execute("cub", "kafka-ready", "-b", address, brokers, "0").returncode == status
    # The init container of Bitnami's chart needs this command.
    assert broker.output("rev", stdin="kafka-12\n") == "21-akfak\n"
    assert "2 blank lines" in broker.execute("millctl", "produce", "orders", stdin="a\n\n \n").stderr


def test_zookeeper_broker_on_localhost_needs_no_id(engine: Engine) -> None:
    variables = {"KAFKA_ZOOKEEPER_CONNECT": "127.0.0.1:2181", "KAFKA_ADVERTISED_HOST_NAME": "localhost"}
    engine.start("kafka", Options(variables, ports={9092: 9092})).wait_for()
    Client("localhost:9092").check()


def test_unsigned_tokens_stay_off_beside_other_mechanisms(engine: Engine) -> None:
    variables = {
        "KAFKA_ADVERTISED_LISTENERS": "SASL_PLAINTEXT://kafka:9092",
        "KAFKA_SASL_ENABLED_MECHANISMS": "PLAIN,OAUTHBEARER",
        "KAFKA_SASL_JAAS_CONFIG": 'org.apache.kafka.common.security.plain.PlainLoginModule required user_app="app-secret";',
        "KAFKA_SASL_OAUTHBEARER_EXPECTED_ISSUER": "issuer",
        "KAFKA_CONNECTIONS_MAX_REAUTH_MS": "5000",
    }
    broker = engine.start("kafka", Options(variables)).wait_for()
    topic = Client("kafka:9092", login("app", "app-secret")).check()
    unsigned = {"enable.sasl.oauthbearer.unsecure.jwt": True, "sasl.oauthbearer.config": "principal=app"}
    Client("kafka:9092", {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "OAUTHBEARER", **unsigned}).refusal(topic)
    broker.copy("/tmp/client.properties", "security.protocol=SASL_PLAINTEXT\n")
    broker.output("kafka-topics", "--list", "--bootstrap-server", "kafka:9092", "--command-config", "/tmp/client.properties")
    assert "ends with a space" in broker.execute("env", "MILLRACE_USER=app", "MILLRACE_PASSWORD=app-secret ", "millctl", "topic", "list").stderr


def test_bitnami_reads_its_jaas_file_and_runs_its_scripts(engine: Engine) -> None:
    variables = {
        "KAFKA_CFG_LISTENERS": "SASL_PLAINTEXT://:9092",
        "KAFKA_CFG_ADVERTISED_LISTENERS": "SASL_PLAINTEXT://kafka:9092",
        "KAFKA_CFG_SASL_ENABLED_MECHANISMS": "PLAIN",
    }
    users = 'KafkaServer { org.apache.kafka.common.security.plain.PlainLoginModule required user_app="app-secret"; };'
    mounts = {
        "/bitnami/kafka/config/kafka_jaas.conf": engine.file("kafka_jaas.conf", users),
        "/docker-entrypoint-initdb.d/first.sh": engine.file("first.sh", "echo done >/tmp/first\n"),
    }
    broker = engine.start("kafka", Options(variables, mounts=mounts)).wait_for()
    Client("kafka:9092", login("app", "app-secret")).check()
    assert broker.output("cat", "/tmp/first") == "done\n"
    failing = engine.start("other", Options(mounts={"/docker-entrypoint-initdb.d/bad.sh": engine.file("bad.sh", "false\n")}))
    assert failing.exit_code() == 2 and "bad.sh has failed" in failing.log()
