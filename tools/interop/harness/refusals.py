"""Writes an error code into the broker's answer to a request of a transaction, for one partition at most."""

import struct

PRODUCE, INIT_PRODUCER_ID, ADD_PARTITIONS, END_TRANSACTION, COMMIT_OFFSETS = 0, 22, 24, 26, 28
# The first version of each request that has tagged fields. An empty set of them takes one byte.
FLEXIBLE = {PRODUCE: 9, INIT_PRODUCER_ID: 2, ADD_PARTITIONS: 3, END_TRANSACTION: 3, COMMIT_OFFSETS: 3}
# From this version on a produce request names its topics by their ids.
PRODUCE_BY_ID = 13
# The frame's length and its correlation id.
HEADER = 8
THROTTLE_TIME = 4
PARTITION_INDEX = 4


def with_error(frame: bytes, api: int, version: int, code: int) -> bytes:
    """The answer in `frame`, with `code` in place of the one that the broker gave."""
    at = _place_of_code(frame, api, version)
    return frame[:at] + struct.pack(">h", code) + frame[at + 2 :]


def _place_of_code(frame: bytes, api: int, version: int) -> int:
    tags = int(version >= FLEXIBLE[api])
    body = HEADER + tags
    if api in (INIT_PRODUCER_ID, END_TRANSACTION):
        return body + THROTTLE_TIME
    if api in (ADD_PARTITIONS, COMMIT_OFFSETS):
        # The last field of the last partition; the tags of partition, topic and answer follow.
        return len(frame) - 3 * tags - 2
    if not FLEXIBLE[PRODUCE] <= version < PRODUCE_BY_ID:
        raise ValueError(f"version {version} of Produce is not known here")
    # One byte counts the topics, one the partitions; the name's own byte counts itself and the name.
    return body + 1 + frame[body + 1] + 1 + PARTITION_INDEX
