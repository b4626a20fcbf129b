"""Prints the licenses of the crates in the binary. Most of them must be included when it is redistributed."""

import json
import os
import subprocess
from pathlib import Path

FILES = ("license", "licence", "copying", "copyright", "notice")


def program_crates():
    """Returns the crates that are linked into the binary, excluding build and test dependencies."""
    platform = f"--filter-platform={os.uname().machine}-unknown-linux-gnu"
    command = ["cargo", "metadata", "--locked", "--format-version=1", platform]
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
    for crate in program_crates():
        name = f"{crate['name']} {crate['version']}: {crate['license']}"
        files = sorted(Path(crate["manifest_path"]).parent.iterdir())
        files = [path for path in files if path.is_file() and path.name.lower().startswith(FILES)]
        for text in [path.read_text(errors="replace").strip() for path in files] or ["(no text in the crate)"]:
            crates_by_text.setdefault(text, []).append(name)
    return crates_by_text


for text, crates in notices().items():
    print("=" * 80, *crates, "-" * 80, text, "", sep="\n")
