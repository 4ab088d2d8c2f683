#!/usr/bin/env python3
"""Runs generated Lua programs on NoKV, Redis 8.8 and Valkey 9.1, and compares the results.

    lua.py NOKV [--programs N] [--seed S] [--first I] [--cluster]

A program returns a list of checks. Each must be equal to that of one real server. Of an error, only the code and the
position are compared. Program I of a seed is always the same: `--first I --programs 1` repeats it. The real servers
must run on x86-64, because their results for numbers that do not fit an integer depend on the processor.
"""

import argparse
import os
import random
import re
import sys
from pathlib import Path
from typing import Any

sys.path.append(str(Path(__file__).resolve().parents[2] / "support/python"))

import lua_language
import lua_libraries
from resp import Client, Error, Typed
from servers import Servers

REAL = ("redis-8.8", "valkey-9.1")
KEYS = ("{t}a", "{t}b", "{t}c")
BATCH = 20
SHOWN_MAX = 25

# `check(f)` records the results or the error of `f`. `caught` drops the wording from the results of a protected call;
# the errors that a program raises itself contain "mine", and stay whole.
HARNESS = r"""local checks = {}
local function plain(e)
  if type(e) ~= 'string' or e:find('mine') then return e end
  return (e:match('^.*:%d+: ') or e:match('^ERR ') or e:match('^WRONGTYPE ') or '') .. '?'
end
local function show(v, depth)
  local kind = type(v)
  if kind == 'string' then return '"' .. v:gsub(': 0x%x+', ': ?') .. '"' end
  if kind == 'number' then return ('%.17g'):format(v) end
  if kind == 'boolean' then return tostring(v) end
  if kind ~= 'table' or v == string or depth > 3 then return kind end
  local text = '{#' .. #v
  for k, x in next, v do text = text .. ' ' .. show(k, 4) .. '=' .. show(k == 'err' and plain(x) or x, depth + 1) end
  return text .. '}'
end
local function caught(ok, ...)
  if ok or select('#', ...) == 0 then return ok, ... end
  return ok, plain((...)), select(2, ...)
end
local function record(...)
  local text = ''
  for i = 1, select('#', ...) do text = text .. show(select(i, ...), 0) .. ' ' end
  checks[#checks + 1] = text
end
local function check(f) record(caught(pcall(f))) end
"""


def program(seed: int, number: int) -> tuple[list[str], bool]:
    """The bodies of a program's checks, or its single body if that is returned as the reply."""
    rng = random.Random(f"{seed}/{number}")
    match rng.random():
        case kind if kind < 0.1:
            return [lua_libraries.reply(rng)], False
        case kind if kind < 0.35:
            return [lua_language.program(rng)], True
        case _:
            kinds = [*lua_libraries.CHECKS, lua_language.source_text, lua_language.control]
            return [rng.choice(kinds)(rng) for _ in range(4)], True


def source(bodies: list[str], has_checks: bool) -> bytes:
    if not has_checks:
        return bodies[0].encode("latin1")
    checks = "".join(f"check(function(...) {body}\nend)\n" for body in bodies)
    return f"{HARNESS}{checks}return checks".encode("latin1")


def without_wording(reply: Any) -> Any:
    match reply:
        case Error(text) if b"mine" in text:
            return Error(re.sub(rb" script: .*", b"", text))
        case Error(text):
            return Error(reply.code + b"".join(re.findall(rb" user_script:\d+:", text)))
        case Typed(kind, list(items)):
            return Typed(kind, without_wording(items))
        case list() | tuple():
            return [without_wording(item) for item in reply]
    return reply


def differences(bodies: list[str], has_checks: bool, replies: list[Any]) -> list[tuple[str, list[Any]]]:
    """The checks in which the last reply, that of NoKV, is like no other."""
    if has_checks and isinstance(replies[0], Error):
        return [("the generated program is invalid: " + "\n".join(bodies), replies)]
    if has_checks and all(isinstance(reply, list) and len(reply) == len(replies[0]) for reply in replies):
        results = enumerate(zip(*replies, strict=True))
        return [(bodies[min(at, len(bodies) - 1)], list(of)) for at, of in results if of[-1] not in of[:-1]]
    *real, ours = map(without_wording, replies)
    return [] if ours in real else [("\n".join(bodies), replies)]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("nokv")
    parser.add_argument("--programs", type=int, default=1000)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--first", type=int, default=0)
    parser.add_argument("--cluster", action="store_true")
    options = parser.parse_args()
    # Redis compares strings by the locale; NoKV compares bytes.
    os.environ["LC_ALL"] = "C"
    failed = 0
    with Servers(options.nokv) as servers:
        ports = [servers.real(name).port for name in REAL]
        ports.append((servers.gateway(servers.cluster()) if options.cluster else servers.embedded()).port)
        clients = {protocol: [servers.enter_context(Client(port, protocol)) for port in ports] for protocol in (2, 3)}
        numbers = range(options.first, options.first + options.programs)
        for start in range(0, len(numbers), BATCH):
            batch = numbers[start : start + BATCH]
            programs = [program(options.seed, number) for number in batch]
            commands = [("EVAL", source(*of), len(KEYS), *KEYS, "10", "x", "") for of in programs]
            for protocol, parity in ((2, 0), (3, 1)):
                chosen = [at for at, number in enumerate(batch) if number % 2 == parity]
                for client in clients[protocol]:
                    client.send(commands[at] for at in chosen)
                for at in chosen:
                    found = differences(*programs[at], [client.read() for client in clients[protocol]])
                    failed += bool(found)
                    for body, results in found[:1] if failed <= SHOWN_MAX else []:
                        print(f"program {batch[at]}, RESP{protocol}: {body}")
                        for name, result in zip((*REAL, "nokv"), results, strict=True):
                            print(f"  {name:10} {result!r}", flush=True)
        servers.check()
    print(f"{options.programs} Lua programs of seed {options.seed}: {failed} differ")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
