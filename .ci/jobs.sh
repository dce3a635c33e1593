# shellcheck shell=bash
# Runs the steps of .ci/run, in the foreground or beside each other, and reports their times. The step NAME is the function
# step_NAME. No step is called in a condition, because `set -e` would not hold inside it.

logs=target/gate
times=$(mktemp)
declare -A background=()
# The step that the foreground runs or waits for.
current=

begin() {
    current=$1
    printf '\n=== %s (%s s)\n' "$1" "$SECONDS"
}

# timed NAME REMARK
timed() {
    local started=$SECONDS
    "step_$1"
    printf '%-13s %5d s%s\n' "$1" $((SECONDS - started)) "$2" >>"$times"
}

run() {
    begin "$1"
    timed "$1" ''
}

# start PRIORITY NAME...: runs steps in the background, one after the other. The priorities:
#   normal  for tests, which would otherwise miss their deadlines; they need a network of their own
#   low     for builds and lints, on the processor time that the tests leave
start() {
    mkdir -p "$logs"
    # Job control gives it a process group, so that `finish` can end all of it.
    set -m
    (
        self=$BASHPID
        [ "$1" = normal ] || renice -n 19 -p "$self" >/dev/null
        for name in "${@:2}"; do
            echo "--- $name"
            timed "$name" ", in the background ($1)"
        done
    ) </dev/null >"$logs/$2.log" 2>&1 &
    set +m
    background[${*:2}]=$!
}

# await NAME...: waits for what `start` has started with these names, shows its output, and fails if it failed.
await() {
    local names=$* status=0
    begin "$names"
    wait "${background[$names]}" || status=$?
    unset "background[$names]"
    cat "$logs/$1.log"
    return "$status"
}

finish() {
    local status=$? group
    for group in "${background[@]}"; do
        kill -- "-$group" 2>/dev/null || true
    done
    printf '\n=== times\n'
    cat "$times"
    rm "$times"
    if ((status == 0)); then
        echo "passed in $SECONDS s"
    else
        echo "FAILED after $SECONDS s; to repeat that part: .ci/run $current" >&2
    fi
}
trap finish EXIT
trap 'exit 129' HUP
trap 'exit 130' INT
trap 'exit 143' TERM
