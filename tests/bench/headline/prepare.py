"""Installs the peers and builds the programs, all in the target directory."""

import os
import shutil
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

from resp import Failure
from rows import LMDB, ROCKSDB, Measurement, Peer

BENCH = Path(__file__).resolve().parents[1]
ROOT = BENCH.parents[1]
TARGET = Path(os.environ.get("CARGO_TARGET_DIR") or ROOT / "target").resolve()
WORK = TARGET / "headline"


def prefix_of(peer: Peer) -> Path:
    return WORK / "peers" / peer.packages[0].partition("=")[0]


def install(peer: Peer) -> None:
    if not peer.packages:
        return
    prefix = prefix_of(peer)
    pins = " ".join(peer.packages)
    stamp = prefix / "pins"
    if stamp.exists() and stamp.read_text() == pins:
        return
    if shutil.which("micromamba") is None:
        raise Failure(f"micromamba is not in PATH; it installs {pins}")
    print(f"installing {pins}", file=sys.stderr)
    # An interrupted installation leaves a directory that micromamba refuses.
    shutil.rmtree(prefix, ignore_errors=True)
    command = ["micromamba", "create", "-q", "-y", "-p", str(prefix), "-c", "conda-forge", *peer.packages]
    subprocess.run(command, stdout=sys.stderr, check=True)
    stamp.write_text(pins)


def environment(peer: Peer) -> dict[str, str]:
    """The environment in which a benchmark finds the installed peer."""
    env = dict(os.environ)
    # The library's benchmarks are built together, so each links all their peers.
    if peer in (ROCKSDB, LMDB):
        env["LD_LIBRARY_PATH"] = str(prefix_of(ROCKSDB) / "lib")
    elif peer.packages:
        env["PATH"] = os.pathsep.join([str(prefix_of(peer) / "bin"), *os.get_exec_path()])
    return env


def cargo_build(folder: Path, target: Path, flags: Sequence[str], variables: dict[str, str]) -> Path:
    command = ["cargo", "build", "--locked", "--release", "--target-dir", str(target), *flags]
    subprocess.run(command, cwd=folder, env=os.environ | variables, stdout=sys.stderr, check=True)
    return target / "release"


def build_nokv() -> Path:
    return cargo_build(ROOT, TARGET, ["-p", "nokv", "--bin", "nokv", "--features", "cluster"], {}) / "nokv"


def rocksdb_variables() -> dict[str, str]:
    libraries = str(prefix_of(ROCKSDB) / "lib")
    # This libclang comes without stdbool.h and the other headers of a compiler.
    headers = subprocess.check_output(["cc", "-print-file-name=include"], text=True).strip()
    return {
        # The caller may name the static library of rocksdb.sh instead.
        "ROCKSDB_LIB_DIR": os.environ.get("ROCKSDB_LIB_DIR", libraries),
        "LIBCLANG_PATH": libraries,
        "BINDGEN_EXTRA_CLANG_ARGS": f"-isystem {headers}",
    }


def build_examples(measurements: Sequence[Measurement]) -> Path:
    """Returns their directory. One cargo call builds them all, so that the engine is compiled once."""
    flags = []
    variables = {}
    for measurement in measurements:
        flags += ["--example", measurement.program, "--features", ",".join(measurement.features)]
        if measurement.peer == ROCKSDB:
            variables = rocksdb_variables()
    return cargo_build(BENCH, WORK / "build", flags, variables) / "examples"
