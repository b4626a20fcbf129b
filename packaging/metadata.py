"""The version and the addresses that a release puts into its packages. It works on the current directory.

metadata.py version         prints the version, or fails if the packages disagree on it
metadata.py ask             asks for the addresses that addresses.toml lacks, and saves them there
metadata.py address NAME    prints one of them
metadata.py stamp           writes them into the sources; only for a copy of the checkout
"""

import json
import posixpath
import re
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import NoReturn

import tomllib

ADDRESSES = Path("packaging/addresses.toml")
# How to describe each address, and its pattern. The patterns admit nothing that TOML, YAML or a shell would interpret.
ADDRESS_FORMS = {
    "repository": ("the repository's URL, as https://HOST/PATH", r"https://[\w.:-]+(/[\w.-]+)+(?<!\.git)"),
    "image": (
        "the image, as REGISTRY/OWNER/NAME (not on Docker Hub, which has no place for OWNER/charts/zraft)",
        r"(?!([\w-]+\.)?docker\.io/)[a-z0-9-]+(\.[a-z0-9-]+)+(:\d+)?(/[a-z0-9._-]+)+",
    ),
    "contact": ("the email address for reports of vulnerabilities", r"[\w.+-]+@[\w-]+(\.[\w-]+)+"),
}

# The directories of the packages that registries get.
CRATES = (".", "guests/sdks/backend", "guests/sdks/rust")
MACROS = "guests/sdks/backend/macros"
PYTHON_PACKAGES = ("clients/python", "guests/sdks/python")
NPM_PACKAGES = ("clients/typescript", "guests/sdks/typescript")

TOML_VERSION = r'(?m)^version = "(.*)"'
JSON_VERSION = r'(?m)^  "version": "(.*)"'
# Files, each with a pattern whose first match is the version.
VERSIONS = (
    *((f"{crate}/Cargo.toml", TOML_VERSION) for crate in (*CRATES, MACROS, "guests/engine")),
    ("guests/sdks/backend/Cargo.toml", r'zraft-backend-macros", version = "([^"]*)"'),
    *((f"{package}/pyproject.toml", TOML_VERSION) for package in PYTHON_PACKAGES),
    *(
        (f"{package}/{file}", JSON_VERSION)
        for package in NPM_PACKAGES
        for file in ("package.json", "package-lock.json")
    ),
    ("packaging/helm/Chart.yaml", r"(?m)^version: (.*)"),
    ("packaging/helm/Chart.yaml", r"(?m)^appVersion: (.*)"),
    ("docs/changelog.md", r"(?m)^## (\d.*)"),
)
# The version in the file name of an npm package or a wheel.
PACKAGE_VERSION = r"zraft[a-z_-]*-(\d\S*?)(?:\.tgz|-py3-none-any\.whl)"
PACKAGE_USERS = (
    "guests/examples/*/package.json",
    "src/tools/project/templates/*/package.json",
    "src/tools/project/templates/*/requirements.txt",
)

# Code, which stays as it is, or else the start of a link and its relative target.
CODE_OR_LINK = re.compile(r"```.*?```|`[^`]*`|(\]\(|^\[[^\]\n]+\]: )(?![a-z]+:|#)([^\s)]+)", re.DOTALL | re.MULTILINE)


def main() -> None:
    match sys.argv[1:]:
        case ["version"]:
            print(agreed_version())
        case ["ask"]:
            ask_for_addresses()
        case ["address", name] if name in ADDRESS_FORMS:
            print(address(name))
        case ["stamp"]:
            stamp()
        case _:
            sys.exit(__doc__)


def agreed_version() -> str:
    found = list(versions())
    _, version = found[0]
    if others := [f"\n  {file}: {own}" for file, own in found if python_version(own) != python_version(version)]:
        fail(
            f"Cargo.toml has the version {version}, but these differ. See docs/internals/releasing.md."
            + "".join(others)
        )
    return version


def versions() -> Iterator[tuple[Path, str]]:
    """Yields each file that has a version, beginning with the root's Cargo.toml."""
    for name, pattern in VERSIONS:
        match = re.search(pattern, read(Path(name)))
        yield Path(name), match[1] if match else "none"
    for file in sorted(Path().glob("guests/dist/*/*")):
        yield from ((file, version) for version in re.findall(PACKAGE_VERSION, file.name))
    for file in sorted(file for pattern in PACKAGE_USERS for file in Path().glob(pattern)):
        yield from ((file, version) for version in re.findall(PACKAGE_VERSION, read(file)))


def python_version(version: str) -> str:
    """Converts a version such as 1.0.0-rc.1 to Python's form, 1.0.0rc1 (PEP 440)."""
    return re.sub(r"-(a|b|rc)[a-z]*\.?", r"\1", version)


def ask_for_addresses() -> None:
    saved = tomllib.loads(read(ADDRESSES))
    missing = [name for name in ADDRESS_FORMS if not saved[name]]
    if missing and not sys.stdin.isatty():
        fail(f"set {', '.join(missing)} in {ADDRESSES} and commit it, or run this command at a terminal")
    if missing:
        print(f"The packages need the project's addresses. Your answers will be committed to {ADDRESSES}.")

    # Nothing is saved before all are answered, so that an interruption leaves the checkout clean.
    answers = {name: ask(name) if name in missing else address(name) for name in ADDRESS_FORMS}
    for name in missing:
        replace(ADDRESSES, rf"^{name} = .*", f'{name} = "{answers[name]}"')


def ask(name: str) -> str:
    description, pattern = ADDRESS_FORMS[name]
    try:
        while not re.fullmatch(pattern, answer := input(f"Enter {description}: ").strip()):
            print("That does not have the right form.")
    except (EOFError, KeyboardInterrupt):
        fail("no address was saved")
    return answer


def address(name: str) -> str:
    description, pattern = ADDRESS_FORMS[name]
    value = str(tomllib.loads(read(ADDRESSES))[name])
    if not re.fullmatch(pattern, value):
        fail(f"`{name}` in {ADDRESSES} is '{value}', but must be {description}")
    return value


def stamp() -> None:
    repository, image, contact = address("repository"), address("image"), address("contact")
    files_url = f"{repository}/blob/v{agreed_version()}"

    for crate in (*CRATES, MACROS):
        replace(Path(crate, "Cargo.toml"), r"^license = .*", rf'\g<0>\nrepository = "{repository}"')
    for package in PYTHON_PACKAGES:
        replace(Path(package, "pyproject.toml"), r"^license = .*", rf'\g<0>\nurls.Repository = "{repository}"')
    for package in NPM_PACKAGES:
        source = json.dumps({"type": "git", "url": f"git+{repository}.git", "directory": package})
        replace(Path(package, "package.json"), r'^  "license": .*', rf'\g<0>\n  "repository": {source},')
    for package in (*CRATES, *PYTHON_PACKAGES, *NPM_PACKAGES):
        make_links_absolute(Path(package, "README.md"), files_url)
    install_clients_from_registries()

    maintainer = f"Maintainer: The zraft maintainers <{contact}>"
    replace(Path("packaging/debian/control"), r"^Maintainer: .*", f"{maintainer}\nHomepage: {repository}")
    replace(Path("packaging/helm/Chart.yaml"), r"^description: .*", rf"\g<0>\nhome: {repository}")
    replace(Path("packaging/helm/values.yaml"), r"^  repository: zraft\b", f"  repository: {image}")
    replace(Path("packaging/Containerfile"), r"^LABEL ", f"LABEL org.opencontainers.image.source={repository} ")

    replace(Path("docs/reference/packages.md"), r"--git URL\b", f"--git {repository}")
    replace(Path("docs/reference/helm.md"), r"\| `zraft`, the chart's version", f"| `{image}`, the chart's version")
    for page in ("SECURITY.md", "docs/operating/security.md"):
        replace(Path(page), rf"the `contact` in\s`{ADDRESSES}`", f"<{contact}>")
    make_links_absolute(Path("SECURITY.md"), files_url)


def install_clients_from_registries() -> None:
    """Rewrites how the clients' READMEs install them, since a registry's readers have no checkout."""
    python = Path("clients/python/README.md")
    replace(python, r"^Install it from a checkout of zraft\. ", "")
    replace(python, r"^pip install '\./clients/python", "pip install 'zraft-client")
    replace(Path("clients/typescript/README.md"), r"^\(cd clients/typescript .*\nnpm install .*", "npm install zraft")


def make_links_absolute(page: Path, files_url: str) -> None:
    """Points relative links at the repository, since a registry shows the page without the files beside it."""

    def absolute(match: re.Match[str]) -> str:
        start, target = match.groups()
        return f"{start}{files_url}/{posixpath.normpath(page.parent / target)}" if target else match[0]

    page.write_text(CODE_OR_LINK.sub(absolute, read(page)), encoding="utf-8")


def replace(file: Path, pattern: str, replacement: str) -> None:
    text, count = re.subn(pattern, replacement, read(file), flags=re.MULTILINE)
    if count != 1:
        fail(f"{file} has {count} matches of `{pattern}` instead of one: adapt packaging/metadata.py to it")
    file.write_text(text, encoding="utf-8")


def read(file: Path) -> str:
    return file.read_text(encoding="utf-8")


def fail(message: str) -> NoReturn:
    sys.exit(f"packaging/release: {message}")


if __name__ == "__main__":
    main()
