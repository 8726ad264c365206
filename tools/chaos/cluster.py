"""The brokers: their certificates, settings and processes, each of which may end at any time.

Each broker is started with settings that this module writes, on loopback, or where a `Network` and `Disks` put it. What is known of
the cluster's state is what `millctl` says of it.
"""

import collections
import http.client
import json
import pathlib
import re
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Mapping

sys.path.append(str(pathlib.Path(__file__).resolve().parents[1] / "testkit"))
from launcher import Broker, Violation, clean_environment, free_port, wait_until  # noqa: E402

VOTERS = (1, 2, 3)
SPARE = 4
HEALTHY_WITHIN = 45.0
SERVES_WITHIN = 30.0
# Above `shutdown.timeout.ms`: one that cannot reach the quorum gives up asking.
STOPPED_WITHIN = 25.0
# Fixed where every broker has an address of its own.
PORTS = {"quic": 9644, "kafka": 9092, "http": 9645}
TOOL_SECONDS = 120
PAGE_SECONDS = 3


class Cluster:
    """Three voters, and a fourth broker that joins when it is started. With an `Access` everybody has to log in."""

    def __init__(self, binaries, directory, network=None, disks=None, access=None, throttles=None):
        self.binaries, self.directory, self.network, self.disks = binaries.resolve(), directory, network, disks
        self.access, self.authority, self.throttles = access, None, throttles
        self.environment = clean_environment(directory / "config")
        self.children, self.running = {}, set()
        # The directories of each broker that has several.
        self.log_dirs = {}
        self.listen = {broker: self.endpoints(broker) for broker in (*VOTERS, SPARE)}
        self.make_settings()

    def endpoints(self, broker):
        if self.network is not None:
            return {name: f"{self.network.address(broker)}:{port}" for name, port in PORTS.items()}
        return {name: f"127.0.0.1:{free_port()}" for name in PORTS}

    def make_settings(self):
        certs = self.directory / "certs"
        brokers = ",".join(str(broker) for broker in self.listen)
        # Kafka clients compare the address that they have called.
        hosts = [word for broker, listen in self.listen.items() for word in ("--host", f"{broker}={listen['kafka'].rsplit(':', 1)[0]}")]
        made = json.loads(self.millctl("certs", "--dir", str(certs), "--nodes", brokers, *hosts, "--json", check=True).stdout)
        self.authority = made["authority"]["certificate"]
        files = {broker["id"]: broker for broker in made["brokers"]}
        voters = ",".join(f"{voter}@{self.listen[voter]['quic']}" for voter in VOTERS)
        for broker, listen in self.listen.items():
            settings = {
                "node.id": broker,
                "data.dir": str(self.place(broker) / "data"),
                **listen,
                # They share the machine's cores.
                "cores": 1,
                "shard.pinned": False,
                "cluster.id": made["cluster_id"],
                "controller.quorum.voters": voters,
                "advertised.quic": listen["quic"],
                "tls.certificate.file": files[broker]["certificate"],
                "tls.key.file": files[broker]["key"],
                "tls.ca.file": made["authority"]["certificate"],
                "default.replication.factor": 3,
                "min.insync.replicas": 2,
                # Few, so that moves and failovers of all of them fit into a round.
                "offsets.topic.num.partitions": 4,
                **(self.access.settings() if self.access else {}),
            }
            self.place(broker).mkdir(parents=True, exist_ok=True)
            text = "".join(f"{key} = {json.dumps(value)}\n" for key, value in settings.items())
            (self.place(broker) / "millrace.toml").write_text(text, encoding="utf-8")

    def settings(self, settings: Mapping[str, int | str]) -> None:
        """Adds or replaces settings for every broker that is started from now on."""
        for broker in self.listen:
            file = self.place(broker) / "millrace.toml"
            kept = [line for line in file.read_text(encoding="utf-8").splitlines(keepends=True) if line.partition(" = ")[0] not in settings]
            file.write_text("".join(kept + [f"{key} = {json.dumps(value)}\n" for key, value in settings.items()]), encoding="utf-8")

    def place(self, broker):
        return self.directory / f"broker-{broker}"

    def bootstrap(self):
        return ",".join(self.listen[voter]["kafka"] for voter in VOTERS)

    def as_user(self, user):
        """The environment of a client's process."""
        return self.environment | (self.access.environment(user, self.authority) if self.access else {})

    def millctl(self, *arguments, check=False, timeout=TOOL_SECONDS):
        command = [str(self.binaries / "millctl"), *arguments]
        done = subprocess.run(command, check=False, capture_output=True, text=True, timeout=timeout, env=self.as_user("admin"))
        if check and done.returncode != 0:
            raise Violation(f"{' '.join(command)}: {done.stderr.strip()}")
        return done

    def ask(self, broker, *arguments, **options):
        return self.millctl("--broker", self.listen[broker]["quic"], *arguments, **options)

    def start(self, broker, binaries=None):
        inside = [] if self.network is None else self.network.inside(broker)
        grouped = [] if self.throttles is None else self.throttles.inside(broker)
        program, place = (binaries or self.binaries) / "millrace", self.place(broker)
        arguments = ["serve", "--config", place / "millrace.toml"]
        self.children[broker] = Broker(program, place / "broker.log", arguments=arguments, environment=self.environment, prefix=[*grouped, *inside])
        self.children[broker].start()
        self.running.add(broker)

    def signal(self, broker, number):
        """Sends what ends it, and does not wait for that."""
        self.running.discard(broker)
        self.children[broker].signal(number)

    def await_end(self, broker):
        return self.children[broker].wait(STOPPED_WITHIN)

    def kill(self, broker):
        self.signal(broker, signal.SIGKILL)
        self.await_end(broker)

    def stop(self, broker):
        """Stops it in good order."""
        self.signal(broker, signal.SIGTERM)
        code = self.await_end(broker)
        # Without space it cannot leave the mark of a clean end, says so, and recovers when it comes back.
        is_full = self.disks is not None and broker in self.disks.full and "the shutdown was not clean" in self.said(broker)
        if code != 0 and not is_full:
            raise Violation(f"broker {broker} was asked to stop and ended with {code}")

    def pause(self, broker):
        self.children[broker].signal(signal.SIGSTOP)

    def resume(self, broker):
        self.children[broker].signal(signal.SIGCONT)

    def check_running(self):
        """A broker ends when it is told to, and not otherwise."""
        for broker in self.running:
            code = self.children[broker].exit_code()
            if code is not None:
                said = "\n".join(self.said(broker).splitlines()[-8:])
                raise Violation(f"broker {broker} has ended by itself, with {code}:\n{said}")

    def said(self, broker):
        """Its log since it was started."""
        return self.children[broker].log()

    def start_for_space(self, broker):
        """Starts a broker again that did not come to serve because its disk was full, which it says; one that served goes on."""
        ended = broker in self.running and not self.children[broker].is_running()
        if ended and "No space left" in self.said(broker) and " serving " not in self.said(broker):
            self.start(broker)

    def healthy(self, within=HEALTHY_WITHIN):
        """Waits until every broker says that all is well; how long that took. What a broker remembers looks well before it has
        joined again, so it must answer about topics first.
        """
        began, said = time.monotonic(), ""
        while time.monotonic() - began < within:
            self.check_running()
            questions = (("topic", "list"), ("cluster", "health", "--json"))
            answers = [self.ask(broker, "--timeout", "5", *question) for question in questions for broker in sorted(self.running)]
            succeeded = all(answer.returncode == 0 for answer in answers)
            if succeeded and not any(json.loads(it.stdout)["partitions"]["reassigning"] for it in answers[len(self.running) :]):
                return time.monotonic() - began
            said = "\n".join(answer.stdout + answer.stderr for answer in answers)
            time.sleep(0.05)
        raise Violation(f"the cluster is not healthy after {within:.0f} s:\n{said}")

    def patiently(self, what, *arguments, within=HEALTHY_WITHIN):
        """Asks one broker after the other until one does it: while faults are on, some cannot."""
        until, said = time.monotonic() + within, ""
        while time.monotonic() < until:
            for broker in sorted(self.running):
                done = self.ask(broker, "--timeout", "3", *arguments)
                if done.returncode == 0:
                    return done
                said = done.stderr
            time.sleep(0.1)
        raise Violation(f"{what} is not done after {within:.0f} s: {said.strip()}")

    def topic(self, name):
        """Its partitions, as `topic describe` tells them."""
        return json.loads(self.patiently("topic describe", "topic", "describe", name, "--json").stdout)["partitions"]

    def make_topic(self, name):
        """One partition with a replica on each voter. Records have the time at which they were appended."""
        self.patiently(
            "topic create",
            "topic",
            "create",
            name,
            "--partitions",
            "1",
            "--replication-factor",
            str(len(VOTERS)),
            "--config",
            "message.timestamp.type=LogAppendTime",
        )

    def create(self, name: str, partitions: int, *settings: str) -> None:
        """A topic with a replica on each voter."""
        configs = [word for setting in settings for word in ("--config", setting)]
        self.patiently("topic create", "topic", "create", name, "--partitions", str(partitions), "--replication-factor", str(len(VOTERS)), *configs)

    def arrange(self, name: str, replicas: list[list[int]]) -> None:
        """Orders the replicas of each partition so, and makes the first one its leader."""
        self.healthy()
        for partition, order in enumerate(replicas):
            self.patiently("a reassignment", "cluster", "reassign", name, "--partition", str(partition), "--replicas", ",".join(map(str, order)))
        until = time.monotonic() + HEALTHY_WITHIN
        while [each["leader"] for each in self.topic(name)] != [order[0] for order in replicas]:
            if time.monotonic() > until:
                raise Violation(f"the preferred replicas of {name} do not lead after {HEALTHY_WITHIN:.0f} s")
            self.patiently("an election", "cluster", "elect-preferred", name)

    def controller(self) -> int:
        def elected() -> int | None:
            return json.loads(self.patiently("cluster describe", "cluster", "describe", "--json").stdout)["controller"]

        return wait_until(elected, "there is no controller", HEALTHY_WITHIN)

    def keys(self, name: str) -> collections.Counter[str]:
        """How often each key is stored in a topic."""
        return collections.Counter(self.patiently("consume", "consume", name, "--from", "earliest", "--format", "%k\\n").stdout.split())

    def page(self, broker: int, path: str) -> tuple[int | None, str]:
        """The status and text of an HTTP page; no status if the broker does not answer."""
        connection = http.client.HTTPConnection(self.listen[broker]["http"], timeout=PAGE_SECONDS)
        try:
            connection.request("GET", f"/{path}")
            response = connection.getresponse()
            return response.status, response.read().decode()
        except (OSError, http.client.HTTPException):
            return None, "no answer"
        finally:
            connection.close()

    def isr_changes(self) -> int | None:
        """How often the running brokers have changed an in-sync set since their start. None if they do not report it."""
        pages = "".join(self.page(broker, "metrics")[1] for broker in self.running)
        counts = re.findall(r"^millrace_isr_(?:shrinks|expands)_total\S* (\d+)", pages, re.MULTILINE)
        return sum(map(int, counts)) if counts else None

    def leader(self, name):
        """The leader of a topic's first partition."""
        return self.topic(name)[0]["leader"]

    def clear(self, broker):
        """Forgets all that a stopped broker has stored."""
        if self.disks is not None:
            self.disks.clear(broker)
        else:
            shutil.rmtree(self.place(broker) / "data", ignore_errors=True)

    def end(self):
        for child in self.children.values():
            child.kill()


def data_places(directory):
    """Where the brokers' data will be: file systems are mounted there before there is a cluster."""
    return {broker: pathlib.Path(directory) / f"broker-{broker}" / "data" for broker in (*VOTERS, SPARE)}
