"""Checks the keyword arguments of `serve`, and converts them to the text of `redis.conf`."""

from __future__ import annotations

import os
from collections.abc import Mapping

from ._errors import InvalidArgumentError, ServerError

_FIXED = {"daemonize", "dir", "unixsocket", "unixsocketperm", "workdir"}


def is_secret(name: str) -> bool:
    return name in ("requirepass", "masterauth", "primaryauth", "user") or name.endswith("-pass")


def parse(arguments: Mapping[str, object]) -> dict[str, str]:
    """Return the settings by their names in `redis.conf`."""
    settings = {}
    for argument, value in sorted(arguments.items()):
        name = argument.replace("_", "-").lower()
        if name in _FIXED:
            raise ServerError(f"serve chooses the setting {argument} itself")
        if name in settings:
            raise TypeError(f"serve got the setting {argument} twice")
        is_input = name in ("config", "include") or name.endswith("-file")
        # The server resolves these against the `dir` of a configuration file.
        is_below_dir = name in ("aclfile", "logfile", "pidfile")
        if isinstance(value, bool) and (is_input or is_below_dir or is_secret(name)):
            raise TypeError(f"{argument} must be str, not bool")
        text = _text(argument, value)
        if "\0" in text or (name == "user" and not text.isprintable()):
            raise InvalidArgumentError(f"{argument} contains a control character")
        is_from_cwd = is_input or (is_below_dir and not arguments.keys() & {"config", "include"})
        if is_from_cwd and text and not os.path.isabs(text):
            text = os.path.join(os.getcwd(), text)
        settings[name] = text
    return settings


def _text(argument: str, value: object) -> str:
    if isinstance(value, os.PathLike):
        return os.fsdecode(value)
    if isinstance(value, bool):
        return "yes" if value else "no"
    # Not `str(value)`, which gives the name of an enum's member.
    if isinstance(value, str):
        return str.__str__(value)
    if isinstance(value, float):
        return float.__repr__(value)
    if hasattr(value, "__index__"):
        return int.__repr__(value.__index__())
    raise TypeError(f"{argument} must be bool, int, float, str or os.PathLike, not {type(value).__name__}")


def line(name: str, text: str) -> bytes:
    """Return a setting as a line of `redis.conf`."""
    # The rules of a user are several words, with their own quoting.
    if name != "user":
        text = '"' + "".join(f"\\x{byte:02x}" for byte in os.fsencode(text)) + '"'
    return os.fsencode(f"{name} {text}\n")
