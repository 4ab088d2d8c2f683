"""Addresses, TLS and the token: from the arguments of `connect`, or else from the command line's variables."""

from __future__ import annotations

import ipaddress
import os
import re
import socket
from collections.abc import Iterable
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

import grpc

from .._errors import InvalidArgumentError, UnavailableError

if TYPE_CHECKING:
    from .._connection import _File

_ADDRESS = re.compile(r"([\w.-]+|\[[0-9a-fA-F:.]+\]):([0-9]{1,5})", re.ASCII)
_OPTIONS: list[tuple[str, int | str]] = [
    ("grpc.max_receive_message_length", -1),
    # A token must not pass through a proxy that was set up for other programs.
    ("grpc.enable_http_proxy", 0),
    # `Nodes` does the repeats.
    ("grpc.enable_retries", 0),
    ("grpc.service_config_disable_resolution", 1),
    # Use a restarted node soon. By default, the pauses grow to two minutes.
    ("grpc.use_local_subchannel_pool", 1),
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 1000),
    # A watch has no deadline, so only pings tell it that its node hangs. They follow a missed heartbeat.
    ("grpc.keepalive_time_ms", 12_000),
    ("grpc.keepalive_timeout_ms", 5000),
    ("grpc.http2.ping_timeout_ms", 5000),
    ("grpc.http2.max_pings_without_data", 0),
]


class Access(NamedTuple):
    tls: grpc.ChannelCredentials | None = None
    metadata: tuple[tuple[str, str], ...] | None = None

    def channel(self, address: str) -> grpc.Channel:
        if self.tls is not None:
            # This name in a certificate identifies a node, whatever its address.
            options = [*_OPTIONS, ("grpc.ssl_target_name_override", "nokv-store")]
            return grpc.secure_channel(f"dns:///{address}", self.tls, options)
        if self.metadata and not _is_local(address):
            raise InvalidArgumentError(f"a token for {address}, another machine, needs TLS: pass ca")
        return grpc.insecure_channel(f"dns:///{address}", _OPTIONS)


def _is_local(address: str) -> bool:
    try:
        found = socket.getaddrinfo(address.rpartition(":")[0].strip("[]"), None)
    except socket.gaierror as error:
        raise UnavailableError(f"{address}: {error}") from None
    return all(ipaddress.ip_address(at[0]).is_loopback for *_, at in found)


def addresses_of(addresses: str | Iterable[str] | None) -> list[str]:
    given = os.environ.get("NOKV_CLUSTER", "") if addresses is None else addresses
    parsed = []
    for address in given.split(",") if isinstance(given, str) else given:
        if not isinstance(address, str):
            raise TypeError(f"an address must be str, not {type(address).__name__}")
        if not address.strip():
            continue
        if not (match := _ADDRESS.fullmatch(address.strip())) or not 0 < int(match[2]) < 65536:
            raise InvalidArgumentError(f"an address must be HOST:PORT, not {address!r}")
        parsed.append(match[0])
    if not parsed:
        raise InvalidArgumentError("no address of a node: pass addresses, or set NOKV_CLUSTER")
    return parsed


def _read(name: str, file: _File | None, variable: str) -> bytes | None:
    path = (os.environ.get(variable) or None) if file is None else file
    if path is None:
        return None
    origin = variable if file is None else name
    try:
        data = Path(path).read_bytes()
    except OSError as error:
        raise InvalidArgumentError(f"{origin}: {error}") from None
    # With an empty CA file, gRPC would trust the public authorities.
    if name != "token" and b"-----BEGIN " not in data:
        raise InvalidArgumentError(f"{origin}: {os.fspath(path)} is not a PEM file")
    return data


def access_of(ca: _File | None, cert: _File | None, key: _File | None, token: str | None) -> Access:
    trusted = _read("ca", ca, "NOKV_CLUSTER_CA")
    chain = _read("cert", cert, "NOKV_CLUSTER_CERT")
    private = _read("key", key, "NOKV_CLUSTER_KEY")
    if (chain is None) != (private is None):
        raise InvalidArgumentError("cert and key must be given together")
    if chain is not None and trusted is None:
        raise InvalidArgumentError("a certificate needs TLS: pass ca, or set NOKV_CLUSTER_CA")
    tls = None if trusted is None else grpc.ssl_channel_credentials(trusted, private, chain)

    if token is None and (stored := _read("token", None, "NOKV_TOKEN_FILE")) is not None:
        token = stored.decode("utf-8-sig", "replace")
    if token is None:
        return Access(tls)
    if not isinstance(token, str):
        raise TypeError(f"token must be str, not {type(token).__name__}")
    if not re.fullmatch(r"[!-~]+", token.strip()):
        raise InvalidArgumentError("the token, or the file in NOKV_TOKEN_FILE, must be one word of ASCII characters")
    return Access(tls, (("authorization", f"Bearer {token.strip()}"),))
