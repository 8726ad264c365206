"""A QUIC connection to one shard of a broker. See "Connections", "Streams" and "Login" in docs/protocol.md."""

import asyncio
import contextlib
import hashlib
import hmac
import secrets
import ssl
import struct
from base64 import b64decode, b64encode
from collections.abc import AsyncIterator
from pathlib import Path

from aioquic import tls
from aioquic.asyncio import QuicConnectionProtocol
from aioquic.quic import events
from aioquic.quic.configuration import QuicConfiguration
from aioquic.quic.connection import QuicConnection
from cryptography import x509

from messages import BrokerError, ProtocolError, Response, login_request

PREFACE = struct.Struct("<4sHHII")
CONTROL = 1
ILLEGAL_SASL_STATE = 34
HANDSHAKE_SECONDS = 10


def opening(kind: int, message: bytes) -> bytes:
    return PREFACE.pack(b"MRQ1", 2, kind, len(message), 0) + message


@contextlib.asynccontextmanager
async def connect(address: tuple[str, int], ca_file: Path, shard: int = 0, shards: int = 1) -> AsyncIterator["Connection"]:
    """Connects to `shard` of a broker that has `shards`, or by default to any shard."""
    # `verify` checks the certificate instead, before anything is sent on a stream.
    configuration = QuicConfiguration(alpn_protocols=["millrace/1"], server_name=address[0], verify_mode=ssl.CERT_NONE, connection_id_length=9)
    # aioquic chooses the connection ID at random, so draw until it selects the shard.
    while (quic := ExportingQuicConnection(configuration=configuration)).original_destination_connection_id[0] % shards != shard:
        pass
    transport, connection = await asyncio.get_running_loop().create_datagram_endpoint(lambda: Connection(quic), remote_addr=address)
    try:
        connection.connect(transport.get_extra_info("peername"))
        try:
            await asyncio.wait_for(connection.wait_connected(), HANDSHAKE_SECONDS)
        except (ConnectionError, TimeoutError):
            raise ConnectionError(f"cannot connect to {address[0]}:{address[1]}: {connection.close_reason or 'no answer'}") from None
        verify(quic.tls.peer_certificates, address[0], ca_file)
        yield connection
    finally:
        connection.close()
        transport.close()


def verify(presented: list[x509.Certificate], host: str, ca_file: Path) -> None:
    """Accepts a certificate that is in the file, or that a CA in the file has issued for the host."""
    try:
        if presented[0] not in x509.load_pem_x509_certificates(ca_file.read_bytes()):
            tls.verify_certificate(presented[0], presented[1:], host, cafile=str(ca_file))
    except (tls.Alert, ValueError) as error:
        raise ConnectionError(f"the certificate of {host} cannot be verified with {ca_file}: {error}") from None


class ExportingQuicConnection(QuicConnection):
    """Derives the channel binding. aioquic has no TLS exporter, so this overrides a private method of the pinned version."""

    channel_binding = b""

    def _update_traffic_key(self, direction: tls.Direction, epoch: tls.Epoch, cipher_suite: tls.CipherSuite, secret: bytes) -> None:
        # At this point the transcript ends with the server's Finished message, as the exporter master secret requires.
        if (direction, epoch) == (tls.Direction.DECRYPT, tls.Epoch.ONE_RTT) and (schedule := self.tls.key_schedule):
            algorithm, empty_hash = schedule.algorithm, schedule.hash_empty_value
            master = schedule.derive_secret(b"exp master")
            derived = tls.hkdf_expand_label(algorithm, master, b"EXPORTER-Channel-Binding", empty_hash, algorithm.digest_size)
            self.channel_binding = tls.hkdf_expand_label(algorithm, derived, b"exporter", empty_hash, 32)
        super()._update_traffic_key(direction, epoch, cipher_suite, secret)


class Connection(QuicConnectionProtocol):
    def __init__(self, quic: ExportingQuicConnection) -> None:
        super().__init__(quic)
        self._exporter = quic
        self.close_reason = ""

    def quic_event_received(self, event: events.QuicEvent) -> None:
        if isinstance(event, events.ConnectionTerminated):
            self.close_reason = event.reason_phrase
        super().quic_event_received(event)

    async def request(self, message: bytes) -> Response:
        reader, writer = await self.create_stream()
        writer.write(opening(CONTROL, message))
        writer.write_eof()
        return Response(await read_opening(reader, CONTROL))

    async def log_in(self, user: str, password: str) -> None:
        """Logs in with SCRAM, unless the broker has no users."""
        header, nonce = b"p=tls-exporter,,", secrets.token_hex(16).encode()
        first = b"n=%s,r=%s" % (user.replace("=", "=3D").replace(",", "=2C").encode(), nonce)
        try:
            mechanism, challenge = (await self.request(login_request(header + first))).login()
        except BrokerError as error:
            if error.code == ILLEGAL_SASL_STATE:
                return
            raise
        nonces, salt, iterations = (part[2:] for part in challenge.split(b",")[:3])
        if mechanism not in (1, 2) or not nonces.startswith(nonce) or not 4096 <= int(iterations) <= 1_000_000:
            raise ProtocolError("the broker's SCRAM challenge is invalid")
        digest = "sha256" if mechanism == 1 else "sha512"
        salted = hashlib.pbkdf2_hmac(digest, password.encode(), b64decode(salt), int(iterations))
        client_key = hmac.digest(salted, b"Client Key", digest)
        final = b"c=%s,r=%s" % (b64encode(header + self._exporter.channel_binding), nonces)
        transcript = b",".join([first, challenge, final])
        mask = hmac.digest(hashlib.new(digest, client_key).digest(), transcript, digest)
        proof = bytes(a ^ b for a, b in zip(client_key, mask))
        _, answer = (await self.request(login_request(final + b",p=" + b64encode(proof)))).login()
        signature = hmac.digest(hmac.digest(salted, b"Server Key", digest), transcript, digest)
        if not hmac.compare_digest(answer, b"v=" + b64encode(signature)):
            raise ProtocolError("the broker's SCRAM signature is invalid")


async def read_opening(reader: asyncio.StreamReader, kind: int) -> bytes:
    """Returns the broker's first message on a stream of this kind, or raises its rejection."""
    magic, version, found, size, _ = PREFACE.unpack(await reader.readexactly(PREFACE.size))
    if (magic, version) != (b"MRQ1", 2) or size > 4 << 20:
        raise ProtocolError("the broker's preface is invalid")
    message = await reader.readexactly(size)
    if found != kind:
        # This raises the error that a rejection contains.
        Response(message)
        raise ProtocolError(f"the stream has kind {found}, expected {kind}")
    return message
