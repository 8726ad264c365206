"""The behaviours `security.` of the clients in Python: who may connect, and what he may do.

A client brings a writer and a reader that log in as they are told; what is asked of them is the same for all. Users and rules that
change are a client's own, for others run on the same broker.
"""

import contextlib
import dataclasses
import logging
import pathlib
import re
import subprocess
import time
from collections.abc import Iterator
from typing import Protocol

from . import wire
from .driver import Context, Suite, check, equal, until
from .secured import ADMIN, ALICE, BOB, CAROL, ODD, RITA
from .tokens import DORA, LATE

MECHANISMS = {"plain": "PLAIN", "scram-256": "SCRAM-SHA-256", "scram-512": "SCRAM-SHA-512"}
# How long a client may take to tell that it was refused, and how long one that was cut off to come back.
TOLD_SECONDS = 15
# A login holds for a minute: see `secured.py`.
LIFETIME_SECONDS = 75
# Between two records while that is waited for.
PAUSE_SECONDS = 0.02

# Bytes of a batch that takes more than a second.
SLOW_BATCH = 50_000


class Refused(Exception):
    """The client has told its user that it must not; the text is the client's."""


@dataclasses.dataclass(frozen=True)
class Login:
    """Who a client says it is: a user with a password, the name of a certificate or of a token, or nobody."""

    folder: pathlib.Path
    user: tuple[str, str] | None = None
    mechanism: str = "SCRAM-SHA-512"
    tls: bool = True
    certificate: str | None = None
    token: str | None = None

    @property
    def protocol(self) -> str:
        """As `security.protocol` has it."""
        return ("SASL_" if self.user or self.token else "") + ("SSL" if self.tls else "PLAINTEXT")

    def file(self, name: str) -> str:
        return str(self.folder / name)

    def shown_token(self) -> str:
        return (self.folder / f"{self.token}.token").read_text()


class Log(logging.Handler):
    """Some clients say in their log alone why a connection has failed. While it is entered, it keeps that."""

    def __init__(self, name: str) -> None:
        super().__init__(logging.WARNING)
        self.logger = logging.getLogger(name)
        self.said: list[str] = []

    def emit(self, record: logging.LogRecord) -> None:
        self.said.append(record.getMessage())

    def __enter__(self) -> "Log":
        self.logger.addHandler(self)
        return self

    def __exit__(self, *_: object) -> None:
        self.logger.removeHandler(self)

    def refused(self, error: Exception) -> Refused:
        """The error, with what was said of a login, or else with the first thing that went wrong."""
        told = [each for each in self.said if "authentication" in each.lower()] or self.said
        return Refused(f"{type(error).__name__}: {error}; {' '.join(told[:1])}")


class Writer(Protocol):
    def write(self, topic: str, value: str) -> None:
        """Returns when the record is there; raises `Refused`."""

    def close(self) -> None: ...


class Reader(Protocol):
    def read(self) -> list[str]:
        """The values that came within about a second; raises `Refused`."""

    def commit(self) -> None: ...

    def close(self) -> None: ...


class Client(Protocol):
    # Whose name and password the client can send by SCRAM, though they have to be escaped.
    odd: tuple[str, str]

    def writer(self, context: Context, login: Login) -> Writer: ...

    def reader(self, context: Context, login: Login, topic: str, group: str) -> Reader:
        """A member of a group that begins with the oldest record."""


class Scenarios:
    """What is asked of a client."""

    def __init__(self, client: Client) -> None:
        self.client = client

    def register(self, suite: Suite) -> None:
        for name, mechanism in MECHANISMS.items():
            suite.behaviour(f"security.{name}")(lambda context, name=name, mechanism=mechanism: self.mechanism(context, name, mechanism))
        for name in ("refused", "certificate", "renewed", "rules", "revoked", "password", "deleted", "slow", "token", "lifetime"):
            suite.behaviour(f"security.{name}")(getattr(self, name))

    def mechanism(self, context: Context, name: str, mechanism: str) -> None:
        for tls in (False, True):
            for user in (ALICE, ODD if mechanism == "PLAIN" else self.client.odd):
                login = Login(context.secured, user, mechanism, tls)
                self.exchange(context, login, f"{name}-{login.protocol}-{'plain' if user == ALICE else 'odd'}")

    def exchange(self, context: Context, login: Login, what: str) -> None:
        """Writes, reads as a member of a group, and commits."""
        topic, values = context.name(what), ["one", "two", "three"]
        with self.writing(context, login) as writer:
            for value in values:
                writer.write(topic, value)
        with self.reading(context, login, topic) as reader:
            equal(take(reader, len(values)), values, f"records by {what}")
            reader.commit()

    def refused(self, context: Context) -> None:
        """A wrong password and an unknown user look the same."""
        texts = []
        for user in ((ALICE[0], "wrong"), ("nobody", "wrong")):
            text = self.refusal(context, Login(context.secured, user), "refused")
            check("authentication" in text.lower(), f"the refusal reads {text}")
            texts.append(re.sub(r"\d+", "", text).replace(user[0], ""))
        equal(texts[1], texts[0], "the refusal of an unknown user, beside that of a wrong password")
        self.exchange(context, Login(context.secured, ALICE), "refused")

    def certificate(self, context: Context) -> None:
        """The user is called as the certificate says, by the broker's rule for names; others are no users."""
        self.exchange(context, Login(context.secured, certificate=CAROL), "certificate")
        for certificate in (None, "stranger", "expired"):
            self.refusal(context, Login(context.secured, certificate=certificate), "certificate")

    def renewed(self, context: Context) -> None:
        """The broker shows another certificate: who is connected does not notice, and others get in."""
        topic, login = context.name("renewed"), Login(context.secured, ALICE)
        with self.writing(context, login) as writer:
            writer.write(topic, "before")
            with self.reading(context, login, topic) as reader:
                equal(take(reader, 1), ["before"], "records before")
                renew(context)
                writer.write(topic, "after")
                equal(take(reader, 1), ["after"], "records after")
        self.exchange(context, login, "renewed-next")

    def rules(self, context: Context) -> None:
        """Who has no right to a topic or a group is told so, and of which."""
        self.exchange(context, Login(context.secured, ALICE), "rules")
        for user in (BOB, RITA):
            is_about(self.refusal(context, Login(context.secured, user), "rules"), "topic")
        try:
            with self.reading(context, Login(context.secured, RITA), context.name("rules")) as reader:
                text = refusal_of(reader)
        except Refused as refused:
            text = str(refused)
        is_about(text, "group")

    def revoked(self, context: Context) -> None:
        """A right is taken from a consumer that runs, and given back."""
        topic, user = context.name("revoked"), (context.name("reader"), "reader-secret")
        right = wire.Rule(wire.TOPIC, topic, user[0], wire.READ)
        wire.create_users(context.bootstrap, dict([user]), ADMIN)
        wire.create_rules(context.bootstrap, [right, wire.Rule(wire.GROUP, "*", user[0], wire.READ)], ADMIN)
        with self.writing(context, Login(context.secured, ALICE)) as writer:
            writer.write(topic, "before")
            with self.reading(context, Login(context.secured, user), topic) as reader:
                equal(take(reader, 1), ["before"], "records")
                # Some clients leave the group and come back: they go on from here.
                reader.commit()
                wire.delete_rules(context.bootstrap, [right], ADMIN)
                is_about(refusal_of(reader), "topic")
                writer.write(topic, "after")
                wire.create_rules(context.bootstrap, [right], ADMIN)
                equal(take(reader, 1, patiently=True), ["after"], "records when the right is back")

    def password(self, context: Context) -> None:
        """Another password counts for who comes next."""
        topic, name = context.name("password"), context.name("writer")
        old, new = (name, "old-secret"), (name, "new-secret")
        wire.create_users(context.bootstrap, dict([old]), ADMIN)
        wire.create_rules(context.bootstrap, [wire.Rule(wire.TOPIC, topic, name)], ADMIN)
        with self.writing(context, Login(context.secured, old)) as running:
            running.write(topic, "one")
            wire.create_users(context.bootstrap, dict([new]), ADMIN)
            running.write(topic, "two")
            self.refusal(context, Login(context.secured, old), "password")
            with self.writing(context, Login(context.secured, new)) as writer:
                writer.write(topic, "three")

    def deleted(self, context: Context) -> None:
        """A user who is no more is cut off."""
        topic, user = context.name("deleted"), (context.name("leaver"), "leaver-secret")
        wire.create_users(context.bootstrap, dict([user]), ADMIN)
        wire.create_rules(context.bootstrap, [wire.Rule(wire.TOPIC, topic, user[0])], ADMIN)
        with self.writing(context, Login(context.secured, user)) as running:
            running.write(topic, "one")
            wire.delete_user(context.bootstrap, user[0], ADMIN)
            try:
                running.write(topic, "two")
            except Refused:
                return
        raise AssertionError("a user who was deleted has written")

    def slow(self, context: Context) -> None:
        """With a quota below one batch a second a reader gets one after the other, and stays in its group."""
        topic, user = context.name("slow"), (context.name("slow-reader"), "slow-secret")
        wire.create_users(context.bootstrap, dict([user]), ADMIN)
        rights = [wire.Rule(wire.TOPIC, topic, user[0], wire.READ), wire.Rule(wire.GROUP, "*", user[0], wire.READ)]
        wire.create_rules(context.bootstrap, rights, ADMIN)
        wire.limit_user(context.bootstrap, user[0], "consumer_byte_rate", SLOW_BATCH * 0.8, ADMIN)
        values = [str(number) * SLOW_BATCH for number in range(3)]
        with self.writing(context, Login(context.secured, ALICE)) as writer:
            for value in values:
                writer.write(topic, value)
        with self.reading(context, Login(context.secured, user), topic) as reader:
            equal(take(reader, len(values)), values, "records")
            reader.commit()

    def token(self, context: Context) -> None:
        """A token of an OpenID provider says who the client is, as long as it is good."""
        self.exchange(context, Login(context.secured, token=DORA), "token")
        # Some clients take the first answer for good, whatever it says, and only see their connection end.
        self.refusal(context, Login(context.secured, token=LATE), "token")

    def lifetime(self, context: Context) -> None:
        """A login ends, and the client renews it, or comes back: no record is lost, none is there twice."""
        topic = context.name("lifetime")
        written: list[str] = []
        login = Login(context.secured, ALICE)
        with self.writing(context, login) as writer, self.reading(context, login, topic) as reader:
            end = time.monotonic() + LIFETIME_SECONDS
            read = []
            while time.monotonic() < end:
                written.append(str(len(written)))
                writer.write(topic, written[-1])
                time.sleep(PAUSE_SECONDS)
                if len(written) % 50 == 0:
                    read += reader.read()
            read += take(reader, len(written) - len(read))
            equal(read, written, "records")

    def refusal(self, context: Context, login: Login, what: str) -> str:
        """What the client says when it may not write."""
        try:
            with self.writing(context, login) as writer:
                writer.write(context.name(what), "never")
        except Refused as refused:
            return str(refused)
        raise AssertionError(f"{login.user or login.certificate or login.token or 'nobody'} has written by {login.protocol}")

    @contextlib.contextmanager
    def writing(self, context: Context, login: Login) -> Iterator[Writer]:
        writer = self.client.writer(context, login)
        try:
            yield writer
        finally:
            writer.close()

    @contextlib.contextmanager
    def reading(self, context: Context, login: Login, topic: str) -> Iterator[Reader]:
        reader = self.client.reader(context, login, topic, f"{topic}-readers")
        try:
            yield reader
        finally:
            reader.close()


def renew(context: Context) -> None:
    """Has the broker show another certificate."""
    done = subprocess.run([context.secured / "renew"], capture_output=True, text=True)
    check(done.returncode == 0, f"the certificate was not exchanged: {done.stderr[-400:]}")


def take(reader: Reader, count: int, patiently: bool = False) -> list[str]:
    """So many values. Patiently: it may be refused for a while."""
    got: list[str] = []

    def read() -> bool:
        try:
            got.extend(reader.read())
        except Refused:
            if not patiently:
                raise
        return len(got) >= count

    until(read, lambda: f"{len(got)} of {count} records came", 2 * TOLD_SECONDS)
    return got


def refusal_of(reader: Reader) -> str:
    """What a reader that may not is told."""
    end = time.monotonic() + TOLD_SECONDS
    while time.monotonic() < end:
        try:
            reader.read()
        except Refused as refused:
            return str(refused)
    raise AssertionError(f"a reader that may not was not told so within {TOLD_SECONDS} s")


def is_about(text: str, kind: str) -> None:
    """Each client has its own words for the two errors; some have the broker's."""
    words = re.sub("[^a-z]", "", text.lower())
    check(f"{kind}authorization" in words or bool(re.search(f"notauthorizedto[a-z]+the{kind}", words)), f"the refusal is not about a {kind}: {text}")
