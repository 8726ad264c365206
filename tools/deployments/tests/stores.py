"""Makes certificates with openssl, and key stores with openssl and keytool."""

from pathlib import Path

from containers import run

STORE_PASSWORD = "store-secret"
KEY_PASSWORD = "key-secret"
HOSTS = ["localhost", "kafka", "broker", "kafka-1", "kafka-2", "kafka-3"]


def make(directory: Path) -> None:
    """Fills the directory that the deployments mount as their secrets."""

    def certificate(name: str, *arguments: str) -> None:
        run(
            "openssl",
            "req",
            "-x509",
            "-nodes",
            "-days",
            "2",
            "-subj",
            f"/CN={name}",
            "-keyout",
            f"{name}.key",
            "-out",
            f"{name}.pem",
            *arguments,
            cwd=directory,
        )

    def keytool(*arguments: str) -> None:
        run("keytool", "-J-XX:TieredStopAtLevel=1", "-noprompt", *arguments, cwd=directory)

    curve = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256"]
    signed = ["-CA", "ca.pem", "-CAkey", "ca.key", "-addext", "basicConstraints=CA:FALSE"]
    certificate("ca", *curve)
    certificate("stranger", *curve, "-addext", "basicConstraints=CA:FALSE")
    certificate("client", *curve, *signed)
    certificate("other", *curve, *signed)
    certificate("broker", "-newkey", "rsa:2048", *signed, "-addext", "subjectAltName=" + ",".join(f"DNS:{host}" for host in HOSTS))

    export = ["-export", "-in", "broker.pem", "-inkey", "broker.key", "-certfile", "ca.pem", "-name", "broker"]
    run("openssl", "pkcs12", *export, "-out", "broker.p12", "-passout", f"pass:{STORE_PASSWORD}", cwd=directory)
    source = ["-importkeystore", "-srckeystore", "broker.p12", "-srcstorepass", STORE_PASSWORD, "-srcalias", "broker", "-deststorepass", STORE_PASSWORD]
    keytool(*source, "-destkeystore", "broker.jks", "-deststoretype", "JKS", "-destkeypass", KEY_PASSWORD)
    # Current JDKs write PKCS12 whatever the file is called.
    keytool(*source, "-destkeystore", "pkcs12.keystore.jks")
    trust = ["-importcert", "-file", "ca.pem", "-storepass", STORE_PASSWORD]
    keytool(*trust, "-keystore", "trust.jks", "-storetype", "JKS")
    keytool(*trust, "-keystore", "pkcs12.truststore.jks")

    (directory / "store-password").write_text(STORE_PASSWORD + "\n")
    (directory / "key-password").write_text(KEY_PASSWORD + "\n")
    (directory / "jaas.conf").write_text(
        "KafkaServer {\n  org.apache.kafka.common.security.plain.PlainLoginModule required\n"
        '  username="admin" password="admin-secret"\n  user_admin="admin-secret"\n  user_app="app-secret";\n};\n'
    )
    for file in directory.iterdir():
        file.chmod(0o644)
