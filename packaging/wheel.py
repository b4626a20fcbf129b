"""Writes a wheel that contains a prebuilt binary.

    wheel.py PREFIX VERSION DIR

The prefix's `bin` is installed as the environment's scripts. The rest is installed as data, where `man` and shells look
for the pages and completions of those programs. The usual tools for Rust wheels build the binary themselves, but all
zraft packages must contain the same one.
"""

import base64
import hashlib
import os
import re
import subprocess
import sys
import zipfile
from pathlib import Path

import tomllib
from metadata import python_version

ROOT = Path(__file__).resolve().parent.parent
LICENSE_FILES = ("LICENSE", "NOTICES")


def write(prefix: Path, version: str, directory: Path) -> None:
    tag = f"py3-none-{platform(prefix / 'bin/zraft')}"
    info, data = f"zraft-{version}.dist-info", f"zraft-{version}.data"
    shared = sorted(path for path in (prefix / "share").rglob("*") if path.is_file())

    files = {f"{data}/scripts/{path.name}": path.read_bytes() for path in sorted((prefix / "bin").iterdir())}
    files |= {f"{data}/data/{path.relative_to(prefix)}": path.read_bytes() for path in shared}
    files |= {f"{info}/licenses/{name}": (ROOT / name).read_bytes() for name in LICENSE_FILES}
    files[f"{info}/METADATA"] = core_metadata(version).encode()
    files[f"{info}/WHEEL"] = f"Wheel-Version: 1.0\nGenerator: zraft\nRoot-Is-Purelib: false\nTag: {tag}\n".encode()
    files[f"{info}/RECORD"] = (record(files) + f"{info}/RECORD,,\n").encode()

    with zipfile.ZipFile(directory / f"zraft-{version}-{tag}.whl", "w", zipfile.ZIP_DEFLATED) as wheel:
        for name, content in files.items():
            # ZipInfo has a fixed timestamp, which makes the wheel reproducible.
            entry = zipfile.ZipInfo(name)
            entry.compress_type = zipfile.ZIP_DEFLATED
            entry.external_attr = (0o100755 if "/scripts/" in name else 0o100644) << 16
            wheel.writestr(entry, content)


def platform(program: Path) -> str:
    """Returns the platform tag for the glibc version that the binary needs (PEP 600)."""
    needs = subprocess.run(["objdump", "-p", program], check=True, capture_output=True, text=True).stdout
    minor = max(int(version) for version in re.findall(r"GLIBC_2\.(\d+)", needs))
    return f"manylinux_2_{minor}_{os.uname().machine}"


def core_metadata(version: str) -> str:
    """Describes the wheel as Cargo.toml describes the crate."""
    crate = tomllib.loads((ROOT / "Cargo.toml").read_text(encoding="utf-8"))["package"]
    fields = [
        "Metadata-Version: 2.4",
        "Name: zraft",
        f"Version: {version}",
        f"Summary: {crate['description']}",
        f"License-Expression: {license_expression()}",
        *(f"License-File: {name}" for name in LICENSE_FILES),
        "Description-Content-Type: text/markdown",
    ]
    # Only a release sets it.
    if "repository" in crate:
        fields.append(f"Project-URL: Repository, {crate['repository']}")
    return "\n".join(fields) + "\n\n" + (ROOT / "README.md").read_text(encoding="utf-8")


def license_expression() -> str:
    """Returns the licenses of zraft and of the third-party code in its binary, all of which apply."""
    return " AND ".join(tomllib.loads((ROOT / "packaging/about.toml").read_text(encoding="utf-8"))["accepted"])


def record(files: dict[str, bytes]) -> str:
    digests = {name: base64.urlsafe_b64encode(hashlib.sha256(content).digest()) for name, content in files.items()}
    return "".join(f"{name},sha256={digests[name].decode().rstrip('=')},{len(files[name])}\n" for name in files)


if __name__ == "__main__":
    write(Path(sys.argv[1]), python_version(sys.argv[2]), Path(sys.argv[3]))
