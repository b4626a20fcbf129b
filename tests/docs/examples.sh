# Shell functions for the commands that examples.rs generates.

# replace_once FILE OLD NEW
replace_once() {
    local text
    text=$(<"$1")
    if [[ $text != *"$2"* || ${text#*"$2"} == *"$2"* ]]; then
        printf '%s must contain this exactly once:\n%s\n' "$1" "$2" >&2
        return 1
    fi
    printf '%s\n' "${text%%"$2"*}$3${text#*"$2"}" >"$1"
}

# Redirects the shell's stdout to a file until `expect_output`. The commands in between can still set variables.
capture_output() {
    captured_file=$(mktemp "$PWD/.output-XXXXXX")
    exec {saved_stdout}>&1 >"$captured_file"
}

# expect_output TEXT: fails unless the captured output is TEXT, in which `…` matches one word or number.
expect_output() {
    local actual pattern
    exec >&"$saved_stdout" {saved_stdout}>&-
    actual=$(<"$captured_file")
    rm "$captured_file"
    pattern=$(sed -e 's/[][\.*^$+?(){}|]/\\&/g' -e 's/…/[[:alnum:]]+/g' <<<"$1")
    if [[ ! $actual =~ ^$pattern$ ]]; then
        printf 'The page shows this output:\n%s\nThe commands printed:\n%s\n' "$1" "$actual" >&2
        return 1
    fi
}

# without PROGRAM…: makes these programs fail from now on, to show that a page does not need them.
without() {
    local dir program
    dir=$(mktemp -d "$PWD/.without-XXXXXX")
    for program; do ln -s /bin/false "$dir/$program"; done
    PATH=$dir:$PATH
}

# Makes a later `zraft dev … &` copy its output to a file, for `until_dev_says`.
record_dev() {
    dev_log=$(mktemp "$PWD/.dev-XXXXXX")
    dev_lines_seen=0
    zraft() {
        if [[ $1 == dev ]]; then exec zraft "$@" > >(tee -a "$dev_log" >&2) 2>&1; fi
        command zraft "$@"
    }
}

# until_dev_says TEXT…: waits for a line of `zraft dev` with each TEXT in turn, after the line that was last waited for.
until_dev_says() {
    local text found
    for text; do
        until found=$(grep -nF -m 1 -e "$text" < <(tail -n "+$((dev_lines_seen + 1))" "$dev_log")); do
            [[ -n $(jobs -rp) ]] || { echo "zraft dev has ended without saying: $text" >&2; return 1; }
            sleep 0.1
        done
        dev_lines_seen=$((dev_lines_seen + ${found%%:*}))
    done
}
