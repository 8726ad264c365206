"""Pods in the style of Bitnami's Helm chart: an init container writes the configuration, and all listeners use SASL."""

import socket
from pathlib import Path

from clients import Client, login, tls
from containers import Container, Engine, Options

PLAIN = "org.apache.kafka.common.security.plain.PlainLoginModule required"
PODS = ["kafka-0", "kafka-1", "kafka-2"]
PROPERTIES = f"""listeners=CLIENT://:9092,CONTROLLER://:9093
advertised.listeners=CLIENT://HOST:9092
listener.security.protocol.map=CLIENT:SASL_PLAINTEXT,CONTROLLER:SASL_PLAINTEXT
controller.quorum.bootstrap.servers={",".join(f"{pod}:9093" for pod in PODS)}
sasl.enabled.mechanisms=PLAIN
sasl.mechanism.controller.protocol=PLAIN
listener.name.client.plain.sasl.jaas.config={PLAIN} user_app="app-secret";
listener.name.controller.plain.sasl.jaas.config={PLAIN} username="controller" password="PASSWORD";
log.dir=/bitnami/kafka/data
"""


def writable(engine: Engine, name: str) -> Path:
    directory = engine.volume(name, "/absent")
    directory.chmod(0o777)
    return directory


def run_script(engine: Engine, name: str, script: str, mounts: dict[str, Path]) -> Container:
    command = ["bash", "-ec", f". /opt/bitnami/scripts/libkafka.sh\n{script}"]
    return engine.start(name, Options({"KAFKA_CONF_FILE": "/config/properties"}, command, "1001:1001", mounts=mounts, read_only=True))


def create_pod(engine: Engine, name: str, properties: str, script: str, variables: dict[str, str], secrets: Path | None = None) -> Container:
    config = writable(engine, f"{name}-config")
    mounts = {"/config": config, "/template": engine.file("template", properties)} | ({"/secrets": secrets} if secrets else {})
    assert run_script(engine, f"{name}-init", f"cp /template $KAFKA_CONF_FILE\n{script}", mounts).exit_code() == 0
    mounts = {"/config": config, "/opt/bitnami/kafka/config/server.properties": config / "properties", "/bitnami/kafka": writable(engine, name)}
    return engine.create(name, Options(variables, user="1001:1001", mounts=mounts, read_only=True))


def create_voter(engine: Engine, node: int, password: str) -> Container:
    script = f"""kafka_server_conf_set node.id {node}
        replace_in_file $KAFKA_CONF_FILE HOST {PODS[node]}
        replace_in_file $KAFKA_CONF_FILE PASSWORD {password}
        echo {",".join(f"{at}@{pod}:9093:AAECAwQFBgcICQoLDA0OD{at}" for at, pod in enumerate(PODS))} >/config/voters"""
    variables = {"KAFKA_INITIAL_CONTROLLERS_FILE": "/config/voters", "KAFKA_KRAFT_CLUSTER_ID": "q1Sh-9_ISia_zwGINzRvyQ"}
    return create_pod(engine, PODS[node], PROPERTIES, script, variables)


def test_only_pods_with_the_password_join(engine: Engine) -> None:
    pods = [create_voter(engine, node, password) for node, password in enumerate(["shared", "shared", "other"])]
    outsider = pods[2].start().wait_for()
    # The probes succeed without a quorum.
    socket.create_connection((outsider.address, 9093)).close()
    assert outsider.output("pgrep", "-f", "kafka") == "1\n"
    assert outsider.execute("pgrep", "-f", "java").returncode == 1
    for pod in pods[:2]:
        pod.start()

    script = f"""wait-for-port --host=kafka-0 --state=inuse --timeout=90 9092
        kafka_common_conf_set $KAFKA_CONF_FILE security.protocol SASL_PLAINTEXT
        kafka_common_conf_set $KAFKA_CONF_FILE sasl.mechanism PLAIN
        kafka_common_conf_set $KAFKA_CONF_FILE sasl.jaas.config '{PLAIN} username="app" password="app-secret";'
        create="kafka-topics.sh --create --topic orders --bootstrap-server kafka-0:9092 --command-config $KAFKA_CONF_FILE"
        retry_while "$create" 5 1
        replace_in_file $KAFKA_CONF_FILE app-secret wrong
        $create"""
    job = run_script(engine, "job", script, {"/config": writable(engine, "job")})
    assert job.exit_code() == 1 and job.log().endswith("Created topic orders.\nerror: invalid user name or password\n")
    topic = Client("kafka-0:9092", login("app", "app-secret")).check("kafka-0:9092", "kafka-1:9092", replicas=2)
    Client("kafka-0:9092").refusal(topic)

    outsider.wait_for("a handshake failed .*UnknownIssuer").wait_for("NetworkPolicy must allow UDP .* port 9093")
    assert "Kafka Server started" not in outsider.log()


def test_pem_files_become_stores(engine: Engine, secrets: Path) -> None:
    properties = """listeners=SSL://:9092
advertised.listeners=SSL://kafka:9092
log.dir=/bitnami/kafka/data
ssl.client.auth=required
ssl.keystore.type=JKS
ssl.keystore.location=/config/keys.jks
ssl.keystore.password=store-secret
ssl.truststore.type=JKS
ssl.truststore.location=/config/trust.jks
ssl.truststore.password=store-secret
"""
    script = """cd /config
        openssl pkcs8 -topk8 -nocrypt -passin pass: -in /secrets/broker.key >key
        openssl pkcs12 -export -in /secrets/broker.pem -inkey key -passout pass:store-secret -out keys.p12
        keytool -importkeystore -srckeystore keys.p12 -destkeystore keys.jks -noprompt
        cat /secrets/ca.pem /secrets/stranger.pem >chain
        keytool -keystore trust.jks -import -file chain -noprompt
        if openssl req -new; then exit 1; fi"""
    create_pod(engine, "kafka", properties, script, {}, secrets).start().wait_for()
    topic = Client("kafka:9092", tls(secrets / "ca.pem", secrets / "client.pem")).check()
    Client("kafka:9092", tls(secrets / "ca.pem", secrets / "stranger.pem")).refusal(topic)
