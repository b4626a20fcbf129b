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
