# shellcheck shell=bash
# unpack DIR PROGRAM…
#
# Adds programs to PATH. Each must have a Debian package of the same name. Missing programs are unpacked into DIR with
# the libraries that they need, because installing them would start their services on public ports. Needs
# .ci/skip.sh.
unpack() {
    local dir=$1 program missing=()
    PATH=$PATH:/usr/sbin:$dir/usr/sbin
    for program in "${@:2}"; do command -v "$program" >/dev/null || missing+=("$program"); done
    [[ ${#missing[@]} -gt 0 ]] || return 0
    mkdir -p "$dir"
    (
        cd "$dir"
        download() {
            apt-get install --simulate --no-install-recommends "${missing[@]}" | awk '$1 == "Inst" { print $2 }' |
                xargs apt-get download -qq -o APT::Sandbox::User="$(id -un)"
        }
        download || { installing apt-get update -qq && download; }
        for package in *.deb; do dpkg --extract "$package" .; done
    )
    LD_LIBRARY_PATH=$dir/usr/lib/$(uname -m)-linux-gnu:$dir/usr/lib${LD_LIBRARY_PATH:+:$LD_LIBRARY_PATH}
    export LD_LIBRARY_PATH
}
