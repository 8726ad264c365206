"""Fetch requests that end in ways which client libraries avoid. They are written by hand, in version 4."""

import random
import socket
import struct

FETCH, API_VERSIONS = 1, 18
MAX_WAIT_MS = 500
MAX_BYTES = 1 << 20
TIMEOUT_S = 120
RESET_ON_CLOSE = struct.pack("ii", 1, 0)

# The offset to fetch from, by topic and partition.
Offsets = dict[str, dict[int, int]]


def frame(api: int, version: int, body: bytes) -> bytes:
    request = struct.pack(">hhih4s", api, version, 0, 4, b"soak") + body
    return struct.pack(">i", len(request)) + request


def fetch(offsets: Offsets, min_bytes: int) -> bytes:
    body = struct.pack(">iiiibi", -1, MAX_WAIT_MS, min_bytes, MAX_BYTES, random.randrange(2), len(offsets))
    for topic, partitions in offsets.items():
        body += struct.pack(">h", len(topic)) + topic.encode() + struct.pack(">i", len(partitions))
        body += b"".join(struct.pack(">iqi", partition, offset, MAX_BYTES) for partition, offset in partitions.items())
    return frame(FETCH, 4, body)


def read_response(connection: socket.socket) -> None:
    with connection.makefile("rb", buffering=0) as stream:
        header = b""
        while len(header) < 4 and (part := stream.read(4 - len(header))):
            header += part
        left = int.from_bytes(header, "big")
        while left and (part := stream.read(left)):
            left -= len(part)
    if len(header) < 4 or left:
        raise ConnectionError("the broker has closed the connection instead of answering")


class WaitingFetch:
    """A connection with one Fetch in flight."""

    def __init__(self, port: int, offsets: Offsets) -> None:
        self.connection = socket.create_connection(("127.0.0.1", port), TIMEOUT_S)
        self.request = fetch(offsets, min_bytes=random.choice((1, 1, MAX_BYTES)))
        self.connection.sendall(self.request)

    def end(self) -> None:
        """Ends it in one of several ways, chosen at random."""
        with self.connection as connection:
            match random.choice(("reset", "close", "cancel", "cut")):
                case "reset":
                    connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, RESET_ON_CLOSE)
                case "cancel":
                    # A request behind a Fetch ends its wait. Both must be answered.
                    connection.sendall(frame(API_VERSIONS, 0, b""))
                    read_response(connection)
                    read_response(connection)
                case "cut":
                    connection.sendall(self.request + self.request[: random.randrange(len(self.request))])
