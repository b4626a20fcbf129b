"""Prints the licenses of the crates in the binary and in its JavaScript engine.

Most of them must be included when it is redistributed.
"""

import json
import os
import subprocess
from pathlib import Path

FILES = ("license", "licence", "copying", "copyright", "notice")
# A crate can contain C code with a license of its own.
SUBDIRECTORIES = ("quickjs", "vendor/wasi-libc")
PROGRAMS = (
    ("Cargo.toml", f"{os.uname().machine}-unknown-linux-gnu"),
    ("guests/engine/Cargo.toml", "wasm32-unknown-unknown"),
)


def program_crates(manifest, platform):
    """Returns the crates that are linked into a program, excluding build and test dependencies."""
    command = ["cargo", "metadata", "--locked", "--format-version=1"]
    command += [f"--manifest-path={manifest}", f"--filter-platform={platform}"]
    metadata = json.loads(subprocess.run(command, check=True, capture_output=True).stdout)
    nodes = {node["id"]: node for node in metadata["resolve"]["nodes"]}
    seen, found = set(), [metadata["resolve"]["root"]]
    while found:
        crate = found.pop()
        if crate not in seen:
            seen.add(crate)
            needs = nodes[crate]["deps"]
            found.extend(need["pkg"] for need in needs if any(kind["kind"] is None for kind in need["dep_kinds"]))
    return sorted((crate for crate in metadata["packages"] if crate["id"] in seen), key=lambda crate: crate["name"])


def notices():
    """Maps each distinct license text to the crates that use it."""
    crates_by_text = {}
    crates = {crate["id"]: crate for program in PROGRAMS for crate in program_crates(*program)}
    for crate in crates.values():
        name = f"{crate['name']} {crate['version']}: {crate['license']}"
        root = Path(crate["manifest_path"]).parent
        files = sorted(path for directory in (".", *SUBDIRECTORIES) for path in (root / directory).glob("*"))
        files = [path for path in files if path.is_file() and path.name.lower().startswith(FILES)]
        for text in [path.read_text(errors="replace").strip() for path in files] or ["(no text in the crate)"]:
            crates_by_text.setdefault(text, []).append(name)
    return crates_by_text


for text, crates in notices().items():
    print("=" * 80, *crates, "-" * 80, text, "", sep="\n")
