"""Commands that take a value of each type across the limits at which NoKV changes its stored form."""

from collections.abc import Iterator

from templates import Command

CHUNK_BYTES = 2048
WHOLE_BYTES_MAX = 4096
# The type, the number and width of the first elements, and the width of one more. A width of 0 gives integers.
# Each pair ends exactly at a limit, and one element or one byte above it.
COLLECTIONS = [
    *[("hash", 511, 8, 8), ("hash", 512, 8, 8)],
    *[("hash", 40, 64, 64), ("hash", 40, 64, 65)],
    *[("values", 40, 64, 64), ("values", 40, 64, 65)],
    *[("hash", 15, 125, 125), ("hash", 15, 125, 126)],
    *[("set", 127, 64, 64), ("set", 128, 64, 64)],
    *[("set", 40, 64, 64), ("set", 40, 64, 65)],
    *[("set", 15, 126, 126), ("set", 15, 126, 127)],
    *[("set", 511, 0, 0), ("set", 512, 0, 0)],
    *[("set", 400, 0, 0), ("set", 400, 0, 8)],
    *[("zset", 15, 54, 54), ("zset", 15, 54, 55)],
    *[("list", 7, 54, 54), ("list", 7, 54, 55)],
]
# How to add an element, remove one, and read all. `@` is the padded name, and `#` the bare one.
FORMS = {
    "hash": ("HSET", "@ 1", "HDEL", "@", "HGETALL k"),
    "values": ("HSET", "# @", "HDEL", "#", "HGETALL k"),
    "set": ("SADD", "@", "SREM", "@", "SMEMBERS k"),
    "zset": ("ZADD", "# @", "ZREM", "@", "ZRANGE k 0 -1 WITHSCORES"),
    "list": ("RPUSH", "@", "LTRIM", "", "LRANGE k 0 -1"),
}


def element(form: str, nth: int, width: int) -> str:
    number = str(1000 + nth)
    return form.replace("#", number).replace("@", number.rjust(width, "x"))


def collection(kind: str, count: int, width: int, last_width: int) -> Iterator[str]:
    add, added, remove, removed, read = FORMS[kind]
    widths = [width] * count + [last_width]
    *first, last = (element(added, nth, each) for nth, each in enumerate(widths))
    others = "0 0" if kind == "list" else " ".join(element(removed, nth, widths[nth]) for nth in range(1, count + 1))
    # The last write packs what the removal has left in rows.
    for write in f"{add} k {' '.join(first)}", f"{add} k {last}", f"{remove} k {others}", f"{add} k {last}":
        yield from (write, read)
    yield "DEL k"


def string(length: int) -> Iterator[str]:
    writes = [f"SET k {('abcdefghijklmnopqrstuvw' * length)[:length]}", "APPEND k 1", "APPEND k 2"]
    for end in CHUNK_BYTES, WHOLE_BYTES_MAX, WHOLE_BYTES_MAX + 2 * CHUNK_BYTES:
        writes += [f"SETRANGE k {end - 1} 3", f"SETRANGE k {end} 4", f"SETRANGE k {end - 1} 56"]
    for write in writes:
        yield from (write, "GET k", f"GETRANGE k {CHUNK_BYTES - 1} {WHOLE_BYTES_MAX}")
    yield "DEL k"


def across_limits() -> Iterator[Command]:
    """For an empty database other than 0, whose strings are never split."""
    cases = [collection(*case) for case in COLLECTIONS] + [string(WHOLE_BYTES_MAX + by) for by in (-1, 0, 1)]
    return (line.encode().split() for case in cases for line in case)


def ordered_writes() -> Iterator[tuple[str, list[str]]]:
    """Writes that take the key `k` across 2 KiB and back within Redis's limits, and the reads after each."""
    for kind, packed, most, width in (
        ("hash", 32, 512, 61),
        ("hash", 30, 512, 64),
        ("set", 32, 128, 62),
        ("set", 341, 512, 0),
    ):
        add, added, remove, removed, read = FORMS[kind]
        numbers = [n * 389 % 1009 for n in range(most)]
        reads = [read, f"{add[0]}SCAN k 0"]
        growth = [(add, 0, packed), (add, packed, packed + 1), (remove, 3, 5), (add, 0, 5), (add, packed, most)]
        for name, start, end in *growth, (remove, 8, most), (add, 20, 21):
            words = (element(added if name == add else removed, n, width) for n in numbers[start:end])
            yield f"{name} k {' '.join(words)}", reads
            yield "COPY k copy", []
            yield "RENAME copy k", reads
        yield "DEL k", []
    # Integers in rows, and then a string.
    yield "SADD k " + " ".join(str((n * 389 % 1009 - 500) * 10**16) for n in range(120)), ["SMEMBERS k"]
    yield "SADD k text 5", ["SMEMBERS k"]
