"""A TCP proxy before the broker, with doors that can be slammed.

Clients learn the broker's address from its answers and would go around a proxy. So each door replaces, in the answers
it passes on, the broker's host and port by its own: both have the same length, so nothing else of the bytes changes.

A door in the mode `cut` ends connections in the middle of produce requests, in the three ways that a network can:
the request is lost, half of it arrives, or it arrives and the answer is lost. It does so at every third request, a
fixed number of times. A producer that retries well must neither lose nor double a record.

A door in the mode `thin` is a line of little bandwidth: a produce request takes longer than half a minute through it, and
something of it arrives twice a second.

Any door can be told to refuse the next request of an API: the broker carries it out, and its answer gets an error code.

Controlled by JSON lines over TCP, one a connection: {"do": "open", "mode": "plain" | "cut" | "thin"} -> {"address"},
{"do": "sever", "address"}, {"do": "refuse", "address", "api", "code"}, {"do": "count", "address"} -> {"cuts", "refusals"}.
"""

import json
import socket
import struct
import threading
import time

from .refusals import PRODUCE, with_error

CUTS = 6
CUT_EVERY = 3
# Beyond 30 s, which many programs wait for one thing; below the 60 s after which librdkafka gives up.
THIN_SECONDS = 33
THIN_PIECES = 2 * THIN_SECONDS
WAYS = ("answer lost", "request lost", "half of the request lost")


class Door:
    def __init__(self, broker, mode, port=0):
        self.broker, self.mode = broker, mode
        self.listener = socket.create_server(("127.0.0.1", port))
        self.port = self.listener.getsockname()[1]
        self.lock = threading.Lock()
        self.links = set()
        self.open = True
        self.cuts = self.produced = self.refusals = 0
        # API -> the error code for its next answer.
        self.refusing = {}
        host = broker[0].encode()
        self.theirs = host + struct.pack(">i", broker[1])
        self.ours = host + struct.pack(">i", self.port)
        threading.Thread(target=self._accept, daemon=True).start()

    def address(self):
        return f"{self.broker[0]}:{self.port}"

    def sever(self):
        with self.lock:
            self.open = False
            links, self.links = self.links, set()
        self.listener.shutdown(socket.SHUT_RDWR)
        self.listener.close()
        for link in links:
            link.end()

    def way_to_cut(self):
        """Called for each produce request; says whether and how this one is cut."""
        with self.lock:
            self.produced += 1
            if self.mode != "cut" or self.cuts >= CUTS or self.produced % CUT_EVERY:
                return None
            self.cuts += 1
            return WAYS[(self.cuts - 1) % len(WAYS)]

    def code_to_refuse_with(self, api: int) -> int | None:
        """Called for each request; says whether its answer gets an error code, and which."""
        with self.lock:
            code = self.refusing.pop(api, None)
            self.refusals += code is not None
            return code

    def _accept(self):
        while True:
            try:
                client, _ = self.listener.accept()
            except OSError:
                return
            try:
                link = Link(self, client)
            except OSError:
                client.close()
                continue
            with self.lock:
                if self.open:
                    self.links.add(link)
                    link.start()
                    continue
            link.end()


class Link:
    """One connection through a door."""

    def __init__(self, door, client):
        self.door, self.client = door, client
        self.server = socket.create_connection(door.broker, timeout=10)
        self.server.settimeout(None)
        for side in (self.client, self.server):
            side.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        # The correlation id whose answer is never passed on.
        self.withheld = None
        # Correlation id -> API, version and the error code for that answer.
        self.refused = {}

    def start(self):
        threading.Thread(target=self._requests, daemon=True).start()
        threading.Thread(target=self._answers, daemon=True).start()

    def end(self):
        for side in (self.client, self.server):
            try:
                side.shutdown(socket.SHUT_RDWR)
            except OSError:
                pass

    def _requests(self):
        try:
            for frame in frames(self.client):
                api, version, correlation = struct.unpack_from(">hhi", frame, 4)
                if code := self.door.code_to_refuse_with(api):
                    self.refused[correlation] = (api, version, code)
                way = self.door.way_to_cut() if api == PRODUCE else None
                if way == "request lost":
                    return
                if way == "half of the request lost":
                    self.server.sendall(frame[: len(frame) // 2])
                    return
                if way == "answer lost":
                    self.withheld = correlation
                if api == PRODUCE and self.door.mode == "thin":
                    self._trickle(frame)
                else:
                    self.server.sendall(frame)
        except OSError:
            pass
        finally:
            self.end()

    def _trickle(self, frame):
        length = -(-len(frame) // THIN_PIECES)
        for at in range(0, len(frame), length):
            self.server.sendall(frame[at : at + length])
            time.sleep(THIN_SECONDS / THIN_PIECES)

    def _answers(self):
        try:
            for frame in frames(self.server):
                [correlation] = struct.unpack_from(">i", frame, 4)
                if correlation == self.withheld:
                    return
                if refusal := self.refused.pop(correlation, None):
                    frame = with_error(frame, *refusal)
                self.client.sendall(frame.replace(self.door.theirs, self.door.ours))
        except OSError:
            pass
        finally:
            self.end()
            self.client.close()
            self.server.close()
            with self.door.lock:
                self.door.links.discard(self)


def frames(side):
    """The frames that arrive, each with its length in front."""
    reader = side.makefile("rb", buffering=1 << 16)
    while True:
        length = reader.read(4)
        if len(length) < 4:
            return
        body = reader.read(struct.unpack(">i", length)[0])
        if len(body) < 8:
            return
        yield length + body


class ProxyServer:
    """The doors of one run, and the socket that opens and slams them."""

    def __init__(self, broker):
        self.broker = broker
        self.doors = {}
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.control = f"127.0.0.1:{self.listener.getsockname()[1]}"
        threading.Thread(target=self._serve, daemon=True).start()

    def _serve(self):
        while True:
            link, _ = self.listener.accept()
            threading.Thread(target=self._answer, args=(link,), daemon=True).start()

    def _answer(self, link):
        with link:
            link.settimeout(10)
            request = json.loads(link.makefile().readline())
            if request["do"] == "open":
                door = Door(self.broker, request["mode"])
                self.doors[door.address()] = door
                answer = {"address": door.address()}
            else:
                door = self.doors[request["address"]]
                if request["do"] == "sever":
                    door.sever()
                if request["do"] == "refuse":
                    door.refusing[request["api"]] = request["code"]
                answer = {"cuts": door.cuts, "refusals": door.refusals}
            link.sendall(json.dumps(answer).encode() + b"\n")
