"""Fails unless each package has the checkout's license, and the notices for what it contains.

licenses.py PACKAGE…
"""

import io
import subprocess
import sys
import tarfile
import zipfile
from fnmatch import fnmatchcase
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
# The notices of each package, by its file name. The first match applies.
NOTICES = {
    # These contain no third-party code.
    "zraft-backend-*.crate": [],
    "zraft-service-*.crate": [],
    "zraft_client-*.whl": [],
    "zraft_service-*.whl": [],
    # The client for TypeScript, and the Helm chart.
    "zraft-[0-9]*.tgz": [],
    # The scripts and fonts that mdBook adds carry their own notices.
    "zraft-manual-*.tar.gz": [],
    "zraft-service-*.tgz": ["guests/engine/NOTICES"],
    # The others contain the program or its components.
    "*": ["NOTICES"],
}


def main() -> None:
    packages = [Path(name) for name in sys.argv[1:]] or sys.exit(__doc__)
    if problems := [f"{package} lacks the current {file}" for package in packages for file in missing_files(package)]:
        sys.exit("\n".join(problems))
    print(f"these have their license and notices: {' '.join(package.name for package in packages)}")


def missing_files(package: Path) -> list[str]:
    notices = next(files for pattern, files in NOTICES.items() if fnmatchcase(package.name, pattern))
    packed = contents(package)
    return [file for file in ("LICENSE", *notices) if (ROOT / file).read_bytes() not in packed]


def contents(package: Path) -> set[bytes]:
    """Returns the contents of the package's files that are named LICENSE or NOTICES."""
    names = ("/LICENSE", "/NOTICES")
    if package.suffix == ".whl":
        with zipfile.ZipFile(package) as wheel:
            return {wheel.read(name) for name in wheel.namelist() if name.endswith(names)}

    is_deb = package.suffix == ".deb"
    data = subprocess.check_output(["dpkg-deb", "--fsys-tarfile", package]) if is_deb else package.read_bytes()
    with tarfile.open(fileobj=io.BytesIO(data)) as archive:
        files = (archive.extractfile(member) for member in archive if member.isfile() and member.name.endswith(names))
        return {file.read() for file in files if file}


if __name__ == "__main__":
    main()
