# shellcheck shell=bash
# What the scripts of this directory share. They source it from the root of the repository.

target=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-target}")
# The Python scripts import each other.
export PYTHONDONTWRITEBYTECODE=1

fail() {
    echo "packaging/${0##*/}: $*" >&2
    exit 1
}

# Prints the comment at the top of the script, and ends it.
usage() {
    sed -n '2,/^set/s/^# \?//p' "packaging/${0##*/}" >&2
    exit 2
}

# provide PROGRAM CONDA_PACKAGE: puts a program on the PATH. If it is missing, installs it into the target directory.
provide() {
    PATH=$PATH:$target/$1/bin
    if command -v "$1" >/dev/null; then return; fi
    command -v micromamba >/dev/null && micromamba create --yes --quiet --prefix "$target/$1" --channel conda-forge "$2"
}
