"""Packs the Python wheel: `wheel.py PROGRAM EXTENSION VERSION PLATFORM LICENCES OUT`.

It holds the package `nokv` with its extension module, and the program, which an installer copies to where commands are.
"""

import base64
import hashlib
import sys
import zipfile
from pathlib import Path

program, extension, version, platform, licences, out = sys.argv[1:]
# The oldest Python whose stable ABI host/python/Cargo.toml selects.
tag = f"cp39-abi3-{platform}"
info = f"nokv-{version}.dist-info"
package = Path(__file__).resolve().parents[1] / "python" / "nokv"

metadata = f"""\
Metadata-Version: 2.4
Name: nokv
Version: {version}
Summary: A key-value database, embedded or distributed, and its command line
Requires-Python: >=3.9
License-Expression: Apache-2.0
License-File: copyright
"""
sources = sorted(file for file in package.iterdir() if file.suffix in (".py", ".pyi", ".typed"))
files = [
    *((f"nokv/{file.name}", file.read_bytes(), 0o644) for file in sources),
    ("nokv/_nokv.abi3.so", Path(extension).read_bytes(), 0o755),
    (f"nokv-{version}.data/scripts/nokv", Path(program).read_bytes(), 0o755),
    (f"{info}/licenses/copyright", Path(licences).read_bytes(), 0o644),
    (f"{info}/entry_points.txt", b"[pytest11]\nnokv = nokv._pytest_plugin\n", 0o644),
    (f"{info}/METADATA", metadata.encode(), 0o644),
    (f"{info}/WHEEL", f"Wheel-Version: 1.0\nGenerator: nokv\nRoot-Is-Purelib: false\nTag: {tag}\n".encode(), 0o644),
]


def record(name: str, data: bytes) -> str:
    digest = base64.urlsafe_b64encode(hashlib.sha256(data).digest()).rstrip(b"=").decode()
    return f"{name},sha256={digest},{len(data)}\n"


rows = "".join(record(name, data) for name, data, _ in files) + f"{info}/RECORD,,\n"
files.append((f"{info}/RECORD", rows.encode(), 0o644))

path = Path(out) / f"nokv-{version}-{tag}.whl"
with zipfile.ZipFile(path, "w", zipfile.ZIP_DEFLATED) as wheel:
    for name, data, mode in files:
        entry = zipfile.ZipInfo(name)
        entry.compress_type = zipfile.ZIP_DEFLATED
        # A regular file with these permissions.
        entry.external_attr = (0o100000 | mode) << 16
        wheel.writestr(entry, data)
print(path)
