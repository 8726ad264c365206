"""Regular expressions in the syntax of RE2/J, which Kafka uses for subscriptions and for ListTransactions."""

from ..client import Client, Request
from .world import LONG_TIMEOUT_MS, World

# The ends of the transactional IDs that patterns are matched against.
SUBJECTS = (
    "",
    "a",
    "b",
    "A",
    "ab",
    "aa",
    "aaa",
    "a.b",
    "a-b",
    "a_1",
    "1",
    "-",
    "]",
    "{",
    "a{,2}",
    " ",
    "\n",
    "a\n",
    "\\",
    "é",
    "É",
    "k",
    "\u212a",
    "α",
    "&",
    "~",
)
ATOMS = r"""
    a a a b A k é 1 - _ . . \. \- \_ \\ \{ { } ] , & ~ # ^ $ | \d \D \w \W \s \S \b \B \A \z \n \t \x61 \x{e9} \141 \0 \  \< \Qa.\E \Q\E \Qa
    \pL \p{Lu} \PL \p{^Ll} \P{^N} \p{Greek} \p{Latin} \p{Any} (?i) (?s) (?m) (?U) (?-i) (?i-s) () (|a)
""".split()
INVALID_ATOMS = r"""
    ( ) [ * + ? \ \1 \8 \e \E \Z \C \h \é \x6 \x{} \x{110000} \u0061 \p \p{Letter} \p{greek} \p{L (?x) (?) (?-) (?i-) (?u) (?=a) (?<=a) (?P=n) (?#a) {2}
""".split()
CLASS_ITEMS = (
    r"a b A k é a-z A-Z 0-9 - - . _ ^ ] [ & && ~~ -- \d \w \W \s \pL \PL \p{Lu} \- \] \n \x41-\x5a [:alpha:] [:^digit:] [:word:] [:upper:]".split()
)
INVALID_CLASS_ITEMS = r"z-a a-\d \b \Qa\E [:nope:] [:alpha \A".split()
REPEATS = ("*", "+", "?", "*?", "+?", "??", "{2}", "{1,}", "{0,2}", "{1,2}?", "{0}")
UNUSUAL_REPEATS = ("**", "*+", "{2}{3}", "{2}*", "{,2}", "{2,1}", "{1001}", "{01}", "{ 2}", "{2", "{99999999999}")
GROUPS = ("(", "(", "(?:", "(?i:", "(?s-i:", "(?P<n>", "(?P<1_>", "(?<m>")


def _pattern(world: World, depth: int = 0) -> str:
    text = ""
    for _ in range(world.pick(1, 1, 2, 3)):
        kind = world.random.random()
        if kind < 0.25:
            items = (world.mostly(world.pick(*CLASS_ITEMS), *INVALID_CLASS_ITEMS) for _ in range(world.pick(1, 2, 3)))
            text += world.pick("[", "[", "[^") + "".join(items) + "]"
        elif kind < 0.4 and depth < 2:
            text += world.mostly(world.pick(*GROUPS), "(?P<>", "(?P<a-b>", "(?P<é>") + _pattern(world, depth + 1) + ")"
        else:
            text += world.mostly(world.pick(*ATOMS), *INVALID_ATOMS)
        text += world.mostly(world.pick(*REPEATS), *UNUSUAL_REPEATS) if world.chance(0.35) else ""
    return text


def set_up(world: World) -> None:
    bodies = [{"TransactionalId": world.name(subject), "TransactionTimeoutMs": LONG_TIMEOUT_MS} for subject in SUBJECTS]
    world.session.pipeline([Request("InitProducerId", 4, body) for body in bodies])


def list_transactions(world: World) -> None:
    patterns = [world.session.prefix + world.pick("", "(?i)") + _pattern(world) for _ in range(10)]
    world.session.pipeline([Request("ListTransactions", 2, {"TransactionalIdPattern": pattern}) for pattern in patterns])


def subscribe(world: World) -> None:
    """Subscribes in a new group, because Kafka resolves a group's further patterns only after ten seconds."""
    plain = world.data_topics[0]
    # Kafka resolves patterns in the background. With an alternative that always matches, the assignment shows when it has done so.
    pattern = f"{plain}|{world.session.prefix}(?:{_pattern(world)}).*"
    member = {"GroupId": world.name(f"pattern-{len(world.session.transcript)}"), "MemberId": "member"}
    join = member | {"RebalanceTimeoutMs": LONG_TIMEOUT_MS, "SubscribedTopicRegex": pattern, "TopicPartitions": []}
    [request] = world.session.record([Request("ConsumerGroupHeartbeat", 1, join)])

    def outcome(client: Client) -> dict[str, object] | None:
        response = world.session.exchange(client, request)
        topics = (response["Assignment"] or {}).get("TopicPartitions")
        return {"ErrorCode": response["ErrorCode"], "TopicPartitions": topics} if response["ErrorCode"] or topics else None

    world.session.compare(request, *(client.wait("no topic is assigned", lambda it=client: outcome(it)) for client in world.session.brokers))
