"""Writes a wheel that contains a prebuilt binary: wheel.py PREFIX VERSION DIR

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

METADATA = """\
Metadata-Version: 2.1
Name: zraft
Version: {version}
Summary: Replicates any WebAssembly component: linearizable, fault-tolerant, over QUIC.
License: Apache-2.0
Description-Content-Type: text/markdown

{readme}"""


def platform(program):
    """Returns the platform tag for the glibc version that the binary needs (PEP 600)."""
    needs = subprocess.run(["objdump", "-p", program], check=True, capture_output=True, text=True).stdout
    minor = max(int(version) for version in re.findall(r"GLIBC_2\.(\d+)", needs))
    return f"manylinux_2_{minor}_{os.uname().machine}"


def python_version(version):
    """Converts a version such as 1.0.0-rc.1 to Python's form, 1.0.0rc1 (PEP 440)."""
    return re.sub(r"-(a|b|rc)[a-z]*\.?", r"\1", version)


def write(prefix, version, directory):
    root = Path(__file__).parent.parent
    tag = f"py3-none-{platform(prefix / 'bin/zraft')}"
    info, data = f"zraft-{version}.dist-info", f"zraft-{version}.data"
    files = {f"{data}/scripts/{path.name}": path.read_bytes() for path in sorted((prefix / "bin").iterdir())}
    shared = sorted(path for path in (prefix / "share").rglob("*") if path.is_file())
    files |= {f"{data}/data/{path.relative_to(prefix)}": path.read_bytes() for path in shared}
    files |= {
        f"{info}/licenses/LICENSE": (root / "LICENSE").read_bytes(),
        f"{info}/METADATA": METADATA.format(version=version, readme=(root / "README.md").read_text()).encode(),
        f"{info}/WHEEL": f"Wheel-Version: 1.0\nGenerator: zraft\nRoot-Is-Purelib: false\nTag: {tag}\n".encode(),
    }
    digests = {name: base64.urlsafe_b64encode(hashlib.sha256(content).digest()) for name, content in files.items()}
    lines = [f"{name},sha256={digests[name].decode().rstrip('=')},{len(files[name])}\n" for name in files]
    files[f"{info}/RECORD"] = "".join([*lines, f"{info}/RECORD,,\n"]).encode()
    with zipfile.ZipFile(directory / f"zraft-{version}-{tag}.whl", "w", zipfile.ZIP_DEFLATED) as wheel:
        for name, content in files.items():
            # ZipInfo has a fixed timestamp, which makes the wheel reproducible.
            entry = zipfile.ZipInfo(name)
            entry.compress_type = zipfile.ZIP_DEFLATED
            entry.external_attr = (0o100755 if "/scripts/" in name else 0o100644) << 16
            wheel.writestr(entry, content)


if __name__ == "__main__":
    write(Path(sys.argv[1]), python_version(sys.argv[2]), Path(sys.argv[3]))
