"""Compares the public APIs with the listings of the last release."""

import argparse
import json
import os
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import python_api
import rust_api
from rules import Fact, find_breaks, parse

HERE = Path(__file__).resolve().parent
ROOT = HERE.parent.parent

# rustdoc's pass over the crate is slow, so the one that lists its API also checks all of its documentation.
LINT_DOCS = ("--document-private-items", "--deny=warnings")
NO_LINTS = "--cap-lints=allow"

# Each function takes the released listing, and returns the current one.
APIS: dict[str, Callable[[set[Fact]], set[Fact]]] = {
    "rust-crate": lambda released: list_crate(ROOT, "zraft", released, "--", *LINT_DOCS),
    "rust-backend-sdk": lambda released: list_crate(
        ROOT / "guests/sdks/backend", "zraft_backend", released, "--all-features", "--", NO_LINTS
    ),
    "rust-service-sdk": lambda released: list_crate(
        ROOT / "guests/sdks/rust", "zraft_service", released, "--", NO_LINTS
    ),
    "python-client": lambda _: python_api.list_api(ROOT / "clients/python/src/zraft_client"),
    "python-sdk": lambda _: python_api.list_api(ROOT / "guests/sdks/python/src/zraft_service"),
    "typescript-client": lambda _: list_typescript(ROOT / "clients/typescript"),
    "typescript-sdk": lambda _: list_typescript(ROOT / "guests/sdks/typescript"),
}


def main() -> None:
    """Reports all breaks, and fails if there are any."""
    parser = argparse.ArgumentParser(prog="tests/api/check", description=__doc__)
    parser.add_argument("--freeze", action="store_true", help="at a release: add what is new to the listings")
    parser.add_argument("--only", nargs="+", choices=APIS, default=list(APIS), metavar="API", help=", ".join(APIS))
    arguments = parser.parse_args()
    is_broken = False

    for name in arguments.only:
        file = HERE / "released" / f"{name}.txt"
        is_first = arguments.freeze and not file.exists()
        released = set() if is_first else parse(file.read_text())
        current = APIS[name](released)
        breaks = [] if is_first else find_breaks(released, current)

        print(f"--- {name}: {'BROKEN' if breaks else 'compatible'}", *breaks, sep="\n", flush=True)
        is_broken |= bool(breaks)
        if arguments.freeze and not breaks:
            file.write_text("".join(f"{fact}\n" for fact in sorted(current)))

    if is_broken:
        sys.exit("What was released must keep working. See tests/api/README.md.")


def list_crate(directory: Path, crate: str, released: set[Fact], *flags: str) -> set[Fact]:
    """Lists the library of a Cargo package."""
    env = dict(os.environ)
    if directory != ROOT:
        # The target directory of the guests has their dependencies.
        env.pop("CARGO_TARGET_DIR", None)
    metadata = json.loads(
        subprocess.check_output(["cargo", "metadata", "--no-deps", "--format-version=1"], cwd=directory, env=env)
    )
    file = Path(metadata["target_directory"]) / "doc" / f"{crate}.json"
    file.unlink(missing_ok=True)

    # The flags for rustdoc also keep cargo from taking the HTML of an earlier `cargo doc` for the result.
    command = ["cargo", "rustdoc", "--quiet", "--locked", "--lib", *flags]
    subprocess.check_call(command, cwd=directory, env={**env, "RUSTDOC": str(HERE / "rustdoc-json")})
    facts = rust_api.list_api(file, released)

    (package,) = (each for each in metadata["packages"] if Path(each["manifest_path"]).parent == directory)
    requirements = {each["name"]: each["req"] for each in package["dependencies"] if each["kind"] is None}
    return facts | rust_api.list_exposed_dependencies(facts, requirements)


def list_typescript(directory: Path) -> set[Fact]:
    """Lists an npm package."""
    return parse(subprocess.check_output(["node", HERE / "typescript_api.cjs", directory], text=True))


if __name__ == "__main__":
    main()
