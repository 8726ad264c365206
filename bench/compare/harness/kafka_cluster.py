"""Three nodes of Apache Kafka, each broker and controller, any of which may be killed and started again."""

import pathlib
import time

import launcher

from . import brokers, install, wire

NODES = (1, 2, 3)

HEALTHY_SECONDS = 90
ASK_SECONDS = 0.1

# Where the settings of the distribution are for one node. As in the cluster of Millrace, two replicas must have a record.
REPLICATED = {
    "offsets.topic.replication.factor": 3,
    "transaction.state.log.replication.factor": 3,
    "transaction.state.log.min.isr": 2,
    "share.coordinator.state.topic.replication.factor": 3,
    "share.coordinator.state.topic.min.isr": 2,
    "min.insync.replicas": 2,
}


class KafkaCluster:
    """Nodes on loopback, in directories under `directory`. `ports` has two for each of them, for clients and for controllers."""

    def __init__(self, directory, ports):
        install.kafka()
        self.ports = dict(zip(NODES, zip(ports[0::2], ports[1::2])))
        self.places = {node: directory / f"kafka-{node}" for node in NODES}
        self.children, self.topics = {}, []
        voters = ",".join(f"{node}@127.0.0.1:{controller}" for node, (_, controller) in self.ports.items())
        for node, place in self.places.items():
            place.mkdir(parents=True)
            more = {"node.id": node, "controller.quorum.voters": voters, **REPLICATED}
            brokers.kafka_settings(place, self.ports[node], more)
            brokers.kafka_format(place)

    def address(self, node):
        return "127.0.0.1", self.ports[node][0]

    def bootstrap(self):
        return ",".join(f"{host}:{port}" for host, port in map(self.address, NODES))

    def start(self, node):
        self.children[node] = brokers.kafka_node(self.places[node])
        self.children[node].start()

    def signal(self, node, number):
        self.children[node].signal(number)

    def await_end(self, node):
        self.children[node].wait(brokers.STOP_SECONDS)

    def make_topic(self, name):
        """One partition, with a replica on each node."""
        wire.create_topic(self.address(NODES[0]), name, 1, len(NODES), HEALTHY_SECONDS)
        self.topics.append(name)

    def leader(self, name):
        leader, _in_sync = wire.first_partition(self.address(NODES[0]), name)
        return leader

    def healthy(self):
        """Waits until every node answers and says that all replicas are in sync."""

        def is_healthy():
            if ended := [node for node, child in self.children.items() if not child.is_running()]:
                raise launcher.BrokerError(f"Kafka nodes have exited: {ended}")
            return all(self._is_well(node) for node in NODES)

        launcher.wait_until(is_healthy, "Kafka is not healthy", HEALTHY_SECONDS, ASK_SECONDS)

    def close(self):
        for child in self.children.values():
            child.kill()

    def _is_well(self, node):
        try:
            found = [wire.first_partition(self.address(node), name) for name in self.topics]
            return wire.answers(self.address(node)) and all(each and len(each[1]) == len(NODES) for each in found)
        except OSError:
            return False


class RunningKafkaCluster:
    """A started `KafkaCluster` with the attributes that loads use."""

    config = "kafka"

    def __init__(self, directory: pathlib.Path) -> None:
        cluster = KafkaCluster(directory, [launcher.free_port() for _ in range(2 * len(NODES))])
        self.stop = cluster.close
        began = time.monotonic()
        try:
            for node in NODES:
                cluster.start(node)
            cluster.healthy()
        except BaseException:
            self.stop()
            raise
        self.start_ms = (time.monotonic() - began) * 1000
        self.kafka, self.address = cluster.bootstrap(), cluster.address(NODES[0])
        self.pids = [child.pid for child in cluster.children.values()]
