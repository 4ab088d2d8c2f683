"""Decides whether two replies to a command agree.

Replies must be equal, error messages and RESP types included, except in what Redis leaves unspecified (order, clock
readings) and in what docs/reference/redis-differences.md and docs/reference/redis-compatibility.md list.
"""

import re
from dataclasses import dataclass
from typing import Any

from resp import Error, Typed

UNORDERED = set(b"KEYS HKEYS HVALS SMEMBERS SINTER SUNION SDIFF SPOP SRANDMEMBER".split())
TIMES_MS = set(b"PTTL PEXPIRETIME HPTTL HPEXPIRETIME".split())
TIMES = set(b"TTL EXPIRETIME HTTL HEXPIRETIME".split())
CLOCK_FIELDS = {b"idle", b"inactive", b"seen-time", b"active-time"}
# The manual: XINFO only estimates these.
ESTIMATED_FIELDS = {b"radix-tree-keys", b"radix-tree-nodes"}
# The two servers run a command at different moments.
SLACK_SECONDS = 300


@dataclass(eq=False)
class Time:
    """A time, which equals the times near it."""

    seconds: float

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Time) and abs(self.seconds - other.seconds) <= SLACK_SECONDS


def ordered(items: list[Any], width: int = 1) -> list[Any]:
    """Sorts groups of `width` items. RESP3 has already nested some pairs."""
    width = 1 if items and isinstance(items[0], list) else width
    return sorted((items[at : at + width] for at in range(0, len(items), width)), key=repr)


def plain(reply: Any, is_score: bool) -> Any:
    """Sorts sets and maps. The manual: a score of -0 is stored as 0, and Redis may print a further digit."""
    match reply:
        case list():
            return [plain(item, is_score) for item in reply]
        case Typed("~", items):
            return Typed("~", sorted(plain(items, is_score), key=repr))
        case Typed("%", pairs):
            return Typed("%", sorted((plain(list(pair), is_score) for pair in pairs), key=lambda pair: repr(pair[0])))
        case Typed(",", text):
            return Typed(",", plain(text, is_score))
        case bytes() if is_score and len(reply) > 15 and re.fullmatch(rb"-?\d+\.\d+(e[-+]\d+)?", reply):
            return repr(float(reply)).encode()
        case b"-0" if is_score:
            return b"0"
    return reply


def pairs_of(reply: Any) -> list[Any]:
    return reply.value if isinstance(reply, Typed) else list(zip(reply[::2], reply[1::2], strict=True))


def stream_info(reply: Any) -> Any:
    """One map of XINFO, without clock readings and estimates."""
    fields = []
    for name, value in pairs_of(reply):
        if name in CLOCK_FIELDS or name in ESTIMATED_FIELDS:
            value = min(value, 0)
        elif name in (b"groups", b"consumers") and isinstance(value, list):
            value = [stream_info(item) for item in value]
        elif name == b"pending" and isinstance(value, list):
            value = [[*entry[:-2], entry[-2] > 0, entry[-1]] for entry in value]
        fields.append((name, value))
    return type(reply), fields


def claimed(reply: Any) -> Any:
    """XREADGROUP CLAIM without idle times. The manual: entries of equal idle time may come in another order."""
    streams = reply.value if isinstance(reply, Typed) else reply
    return streams and [(key, ordered([entry[:2] + entry[3:] for entry in entries])) for key, entries in streams]


def canonical(command: list[bytes], reply: Any) -> Any:
    name = command[0]
    reply = plain(reply, name.startswith((b"Z", b"BZ", b"GEO")))
    if name in TIMES or name in TIMES_MS:
        unit = 1000 if name in TIMES_MS else 1
        times = reply if isinstance(reply, list) else [reply]
        return type(reply), [Time(time / unit) if isinstance(time, int) and time > 0 else time for time in times]
    if not isinstance(reply, list | Typed):
        return reply
    match name:
        case b"XINFO":
            return stream_info(reply) if command[1] == b"STREAM" else [stream_info(item) for item in reply]
        case b"XREADGROUP" if b"CLAIM" in command:
            return type(reply), claimed(reply)
        case b"XPENDING" if len(command) > 3:
            return [[entry_id, owner, min(idle, 0), count] for entry_id, owner, idle, count in reply]
        case _ if isinstance(reply, Typed):
            return reply
        case b"SCAN" | b"SSCAN" | b"HSCAN" | b"ZSCAN":
            has_pairs = name in (b"HSCAN", b"ZSCAN") and command[-1] not in (b"NOVALUES", b"NOSCORES")
            return reply[0], ordered(reply[1], 1 + has_pairs)
        case b"HGETALL":
            return ordered(reply, 2)
        case b"HRANDFIELD" | b"ZRANDMEMBER":
            return ordered(reply, len(command) - 2)
    return ordered(reply) if name in UNORDERED else reply


def agree(command: list[bytes], theirs: Any, ours: Any, exact_errors: bool) -> bool:
    """Without `exact_errors`, any two errors agree. The manual: a malformed command may get another message."""
    if isinstance(theirs, Error) and isinstance(ours, Error):
        return not exact_errors or theirs == ours
    return theirs == ours or canonical(command, theirs) == canonical(command, ours)
