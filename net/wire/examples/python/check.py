"""Checks docs/protocol.md and the example beside this file against the golden vectors and a broker that requires logins.

python check.py DIRECTORY_WITH_MILLRACE_AND_MILLCTL [OPTIONS OF UNITTEST]
"""

import asyncio
import re
import struct
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

from channels import (
    ACK,
    ACKS_ALL,
    CONSUME,
    HEADER,
    PRODUCE,
    READ_COMMITTED,
    WHOLE_STREAM,
    ChannelStream,
    Type,
    channel_record,
    closed_error,
    consume,
    open_consume,
    produce,
)
from connection import CONTROL, PREFACE, Connection, connect, opening, read_opening
from frames import Partition, Record, encode_frame
from messages import BrokerError, Response, login_request, metadata_request, producer_id_request

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[3]
sys.path.insert(0, str(ROOT / "tools/testkit"))

import launcher  # noqa: E402

SHARDS = 3
USER, PASSWORD = "ad,min=", "pässword: 1"
SECONDS = 60
SAMPLE = Partition(bytes(range(0xA0, 0xB0)), 7)
CORRUPT_MESSAGE, UNSUPPORTED_VERSION, INVALID_REQUEST = 2, 35, 42


def page_vectors() -> dict[str, bytes]:
    """A vector starts with the line `# NAME`, and ends at the next vector or with its code block."""
    vectors = re.findall(r"^# ([a-z_.]+)\n((?:[^#`].*\n)+)", (ROOT / "docs/protocol.md").read_text(encoding="utf-8"), re.MULTILINE)
    return {name: bytes.fromhex(re.sub("#.*", "", lines)) for name, lines in vectors}


class Vectors(unittest.TestCase):
    def test_the_page_has_the_golden_bytes(self) -> None:
        golden = dict(line.split(" ", 1) for line in (ROOT / "net/wire/tests/golden.txt").read_text().splitlines())
        vectors = page_vectors()
        # The frame is compared with the example's encoder, whose frames the broker validates.
        del vectors["frame.produced"]
        for name, vector in vectors.items():
            with self.subTest(name):
                self.assertEqual(vector.hex(), golden.get(name))

    def test_the_example_encodes_the_vectors(self) -> None:
        encoded = {
            "request.metadata_some": opening(CONTROL, metadata_request(["orders", "x" * 20])),
            "request.login": opening(CONTROL, login_request(b"p=tls-exporter,,n=alice,r=abc")),
            "request.init_producer_id": opening(CONTROL, producer_id_request()),
            "frame.produced": encode_frame(SAMPLE, [Record(b"key", b"value")], 1_700_000_000_000, (12, 0), 5),
            "channel.open_consume.earliest": open_consume(5, SAMPLE, 0),
        }
        vectors = page_vectors()
        self.assertEqual(encoded, {name: vectors[name] for name in encoded})

    def test_the_example_decodes_the_metadata_vector(self) -> None:
        metadata = Response(page_vectors()["response.metadata"][PREFACE.size :]).metadata()
        self.assertEqual(metadata.brokers[2].address, ("broker.example", 9644))
        self.assertEqual((metadata.topics["orders"].id, metadata.topics["orders"].leaders), (SAMPLE.topic_id, [2, None]))


class WithBroker(unittest.IsolatedAsyncioTestCase):
    programs: Path
    directory: Path
    broker: launcher.Broker
    client_options: list[str]

    @classmethod
    def setUpClass(cls) -> None:
        cls.directory = Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        credentials = cls.directory / "credentials"
        credentials.touch(0o600)
        credentials.write_text(f"{USER}:{PASSWORD}\n", encoding="utf-8")
        settings = {**launcher.LOOPBACK_LISTENERS, "cores": SHARDS, "shard.pinned": "false"}
        settings |= {"security": "required", "bootstrap.user.file": credentials, "data.dir": cls.directory / "data"}
        broker = launcher.Broker(cls.programs / "millrace", cls.directory / "log", settings=settings, environment=launcher.clean_environment())
        cls.broker = cls.enterClassContext(broker)
        cls.client_options = [f"--broker={broker.addresses['quic']}", f"--ca={cls.directory}/data/tls/cert.pem", f"--credentials={credentials}"]

    async def asyncSetUp(self) -> None:
        asyncio.get_running_loop().set_debug(False)

    def test_the_example_agrees_with_millctl(self) -> None:
        # The long values exceed the first credit of a consume channel.
        lines = [f"key-{number % 211}:{number} é{'.' * (100_000 if number % 211 == 0 else number % 200)}" for number in range(2000)]
        text = "".join(f"{line}\n" for line in lines)
        topics = ["written-by-the-example", "millctl"]
        for topic in topics:
            self.millctl("topic", "create", topic, "--partitions=7")
        forwarded = self.forwarded_channels()
        consumed = sorted(self.run_client([sys.executable, "-B", HERE / "roundtrip.py", topics[0]], text).splitlines())
        self.assertEqual(self.forwarded_channels(), forwarded)
        self.assertEqual(sorted(line.split(" ", 2)[2] for line in consumed), sorted(lines))
        self.millctl("produce", topics[1], "--key-separator=:", text=text)
        for topic in topics:
            self.assertEqual(sorted(self.millctl("consume", topic, r"--format=%p %o %k:%v\n").splitlines()), consumed)

    async def test_a_repeated_batch_is_stored_once(self) -> None:
        connection = await self.logged_in()
        partition = await self.new_partition(connection, "retries")
        producer = (await connection.request(producer_id_request())).producer_id()
        records = [Record(b"key", None), Record(None, b"")]
        frames = [encode_frame(partition, [record], 1, producer, sequence) for sequence, record in enumerate(records)]
        async with asyncio.timeout(SECONDS):
            for _ in range(2):
                self.assertEqual(await produce(connection, {partition: frames}), {0: [0, 1]})
            self.assertEqual([record async for _, _, record in consume(connection, {partition: 0})], records)

    async def test_the_connection_id_selects_the_shard(self) -> None:
        for shard in range(SHARDS):
            connection = await self.connected(shard)
            self.assertEqual((await connection.request(metadata_request([]))).metadata().connected_shard, shard)

    def test_the_example_rejects_another_certificate(self) -> None:
        certificates = self.directory / "certificates"
        subprocess.run([self.programs / "millctl", "certs", "--nodes=1", f"--dir={certificates}"], capture_output=True, check=True)
        command = [sys.executable, "-B", str(HERE / "roundtrip.py"), "topic", *self.client_options, f"--ca={certificates}/ca.pem"]
        self.assertIn(b"cannot be verified", subprocess.run(command, input=b"", capture_output=True, timeout=SECONDS).stderr)

    async def test_channels_require_a_login(self) -> None:
        connection = await self.connected()
        with self.assertRaisesRegex(BrokerError, "error 58: "):
            await connection.log_in(USER, "wrong")
        with self.assertRaisesRegex(BrokerError, "error 29: "):
            await ChannelStream.open(connection, PRODUCE, ACKS_ALL)

    async def test_a_malformed_opening_is_explained(self) -> None:
        request = producer_id_request()
        cases = [
            (b"GET / HTTP/1.1\r\n", INVALID_REQUEST, "must start with MRQ1"),
            (PREFACE.pack(b"MRQ1", 1, CONTROL, 0, 0), UNSUPPORTED_VERSION, "the supported version is 2"),
            (PREFACE.pack(b"MRQ1", 2, 99, 0, 0), INVALID_REQUEST, "unknown stream kind 99"),
            (PREFACE.pack(b"MRQ1", 2, CONTROL, 5 << 20, 0), INVALID_REQUEST, "the limit of 4194304"),
            (opening(CONTROL, request)[:-1], INVALID_REQUEST, "found 55 bytes, but the message has 56"),
            (opening(CONTROL, request[:1]), INVALID_REQUEST, "expected a multiple of 8 and at least 40"),
            (opening(CONTROL, b"\xc8" + request[1:]), INVALID_REQUEST, "expected the last 40 of its 40 bytes to be a Request"),
            (opening(2, bytes(SAMPLE) + b"\2"), INVALID_REQUEST, "expected a multiple of 4 and at least 24"),
            (opening(PRODUCE, b"\2"), INVALID_REQUEST, "expected at least 2"),
            (opening(PRODUCE, b"\xff\0"), INVALID_REQUEST, "acks is 255, expected 0, 1 or 2"),
            (opening(PRODUCE, ACKS_ALL + b"id"), INVALID_REQUEST, "expected 2 without a transaction"),
            (opening(CONSUME, b""), INVALID_REQUEST, "expected 1"),
            (opening(CONSUME, b"\2"), INVALID_REQUEST, "expected 0 or 1"),
        ]
        connection = await self.logged_in()
        for data, code, explanation in cases:
            with self.subTest(explanation), self.assertRaisesRegex(BrokerError, f"error {code}: .*{explanation}"):
                reader, writer = await connection.create_stream()
                writer.write(data)
                writer.write_eof()
                Response(await asyncio.wait_for(read_opening(reader, CONTROL), SECONDS))

    async def test_a_malformed_record_is_explained(self) -> None:
        cases = [
            (PRODUCE, channel_record(10, 0), "expected 1 to 9"),
            (PRODUCE, channel_record(Type.OPEN_PRODUCE, 0, SAMPLE.topic_id), "OpenProduce has 16 bytes, expected 20"),
            (PRODUCE, channel_record(Type.OPEN_PRODUCE, WHOLE_STREAM, bytes(SAMPLE)), "expected a free number"),
            (PRODUCE, HEADER.pack(Type.FRAMES, 0, 102 << 20), "expected 1 to 105906176"),
            (PRODUCE, open_consume(0, SAMPLE, 0), "expected OpenProduce, Frames or Close"),
            (CONSUME, open_consume(0, SAMPLE, 4), "start is 4, expected 0 to 3"),
            (CONSUME, channel_record(Type.CREDIT, 0, struct.pack("<Q", 1)), "Credit has 8 bytes, expected 4"),
            (CONSUME, channel_record(Type.CLOSED, 0, b"\0\0"), "expected OpenConsume, Credit or Close"),
        ]
        connection = await self.logged_in()
        for kind, data, explanation in cases:
            with self.subTest(explanation):
                stream = await ChannelStream.open(connection, kind, ACKS_ALL if kind == PRODUCE else READ_COMMITTED)
                stream.writer.write(data)
                record_type, channel, payload = await asyncio.wait_for(stream.receive(), SECONDS)
                self.assertEqual((record_type, channel), (Type.CLOSED, WHOLE_STREAM))
                self.assertRegex(str(closed_error(payload)), f"error {INVALID_REQUEST}: .*{explanation}")
                self.assertEqual(await asyncio.wait_for(stream.reader.read(), SECONDS), b"")

    async def test_an_invalid_frame_closes_only_its_channel(self) -> None:
        connection = await self.logged_in()
        partition = await self.new_partition(connection, "faults")
        frame = encode_frame(partition, [Record(None, b"value")], 1)
        payloads = [encode_frame(SAMPLE, [Record(None, b"value")], 1), frame + frame, frame[:-16], frame]
        async with asyncio.timeout(SECONDS):
            stream = await ChannelStream.open(connection, PRODUCE, ACKS_ALL)
            for channel, payload in enumerate(payloads):
                stream.writer.write(channel_record(Type.OPEN_PRODUCE, channel, bytes(partition)))
                while (await stream.receive())[0] != Type.CREDIT:
                    pass
                stream.writer.write(channel_record(Type.FRAMES, channel, payload))
                record_type, _, answer = await stream.receive()
                if payload == frame:
                    base_offset, _, _, code = ACK.unpack(answer)
                    self.assertEqual((record_type, base_offset, code), (Type.ACK, 0, 0))
                else:
                    self.assertEqual((record_type, closed_error(answer).code), (Type.CLOSED, CORRUPT_MESSAGE))

    async def new_partition(self, connection: Connection, topic: str) -> Partition:
        self.millctl("topic", "create", topic, "--partitions=1")
        return Partition((await connection.request(metadata_request([topic]))).metadata().topics[topic].id, 0)

    async def connected(self, shard: int = 0) -> Connection:
        host, _, port = self.broker.addresses["quic"].rpartition(":")
        return await self.enterAsyncContext(connect((host, int(port)), self.directory / "data/tls/cert.pem", shard, SHARDS))

    async def logged_in(self, shard: int = 0) -> Connection:
        connection = await self.connected(shard)
        await connection.log_in(USER, PASSWORD)
        return connection

    def forwarded_channels(self) -> int:
        counts = re.findall(r"^millrace_streams_foreign\S* (\d+)", self.millctl("metrics"), re.MULTILINE)
        self.assertTrue(counts)
        return sum(map(int, counts))

    def millctl(self, *arguments: str, text: str = "") -> str:
        return self.run_client([self.programs / "millctl", *arguments], text)

    def run_client(self, command: list[str | Path], text: str) -> str:
        environment = launcher.clean_environment(self.directory)
        done = subprocess.run([*command, *self.client_options], input=text, env=environment, capture_output=True, encoding="utf-8", timeout=SECONDS)
        self.assertEqual(done.returncode, 0, done.stderr)
        return done.stdout


if __name__ == "__main__":
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    WithBroker.programs = Path(sys.argv.pop(1)).resolve()
    unittest.main(warnings="ignore")
