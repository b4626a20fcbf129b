# shellcheck shell=bash
# The commands that publish a release. packaging/release sources this, and sets the variables that it reads.
# shellcheck disable=SC2154

print_upload() {
    local crate package npm_options=()
    # npm refuses to make a prerelease the latest version.
    [[ $version != *-* ]] || npm_options=(--tag=next)

    # The packages' pages link to files of the tag, so it comes first. `cargo install --git` needs the branch.
    print_command git tag --annotate --message="zraft $version" "v$version" "$commit"
    print_command git push --atomic "$repository" "$commit:refs/heads/$branch" "v$version"

    for crate in "${crates[@]}"; do
        print_command cargo publish --locked --allow-dirty --manifest-path "$(realpath "$crate/Cargo.toml")"
    done
    # A tool that the release has installed is not on the PATH of the user's shell.
    print_command "$(command -v twine)" upload "$output"/wheels/*
    for package in "$output"/npm/*; do print_command npm publish "${npm_options[@]}" "$package"; done
    [[ -z $engine ]] || print_command "$engine" push "$image:$version"
    print_command "$(command -v helm)" push "$output"/helm/* "oci://${image%/*}/charts"
    echo "# Then attach the Debian package, the manual and SHA256SUMS from $output to the release."
}

print_command() {
    local quoted
    printf -v quoted '%q ' "$@"
    echo "${quoted% }"
}
