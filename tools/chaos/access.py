"""Who the clients are where everybody has to log in, and the least that each of them needs: a broker that refuses one is wrong.

The brokers make the administrator when they start for the first time, and `millctl` the others. Kafka clients log in by SCRAM over TLS.
"""

import json
import os
import pathlib
import secrets

from cluster import Cluster, Violation

ADMIN = "admin"
# What brokers write down when they refuse a login or a request.
REFUSALS = ("login refused", "operation refused")


class Access:
    """The users' credentials, each in a file as `--credentials` has it."""

    def __init__(self, directory: pathlib.Path) -> None:
        self.place = directory / "users"
        self.place.mkdir()
        self.looked: dict[pathlib.Path, int] = {}
        with open(os.open(self.file(ADMIN), os.O_CREAT | os.O_WRONLY, 0o600), "w", encoding="utf-8") as file:
            file.write(f"{ADMIN}:{secrets.token_hex(16)}\n")

    def file(self, user: str) -> pathlib.Path:
        return self.place / user

    def settings(self) -> dict[str, str]:
        """Those of a broker."""
        return {"security": "required", "bootstrap.user.file": str(self.file(ADMIN))}

    def environment(self, user: str, authority: str) -> dict[str, str]:
        """By which `millctl` logs in as a user, and so does `kafka_client.py`."""
        name, password = self.file(user).read_text(encoding="utf-8").strip().split(":", 1)
        kafka = {
            "security.protocol": "SASL_SSL",
            "ssl.ca.location": authority,
            "sasl.mechanism": "SCRAM-SHA-512",
            "sasl.username": name,
            "sasl.password": password,
        }
        return {"MILLRACE_CREDENTIALS": str(self.file(user)), "KAFKA_SETTINGS": json.dumps(kafka)}

    def admit(self, cluster: Cluster, rules: dict[str, list[str]]) -> None:
        """Makes each user, who may do one thing with the resources behind it."""
        for user, (operation, *resources) in rules.items():
            cluster.patiently("user create", "user", "create", user, "--save", str(self.file(user)))
            for resource in resources:
                cluster.patiently("acl add", "acl", "add", user, operation, resource)
        # Until there was an administrator, he was refused.
        for log in self._logs(cluster):
            self.looked[log] = log.stat().st_size

    def _logs(self, cluster: Cluster) -> list[pathlib.Path]:
        places = [cluster.place(broker) / "broker.log" for broker in cluster.listen]
        return [log for log in places if log.exists()]

    def check(self, cluster: Cluster) -> None:
        """No broker has refused anybody."""
        for log in self._logs(cluster):
            with open(log, encoding="utf-8", errors="replace") as lines:
                lines.seek(self.looked.get(log, 0))
                refused = [line for line in lines if any(each in line for each in REFUSALS)]
                self.looked[log] = lines.tell()
            if refused:
                raise Violation(f"{log.parent.name} has refused a client that has the right: {refused[0].strip()}")
