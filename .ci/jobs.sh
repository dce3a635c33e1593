# shellcheck shell=bash
# Runs the steps of .ci/run, in the foreground or beside each other, and reports their times. The step NAME is the function
# step_NAME. No step is called in a condition, because `set -e` would not hold inside it.

logs=target/gate
times=$(mktemp)
omissions=$(mktemp)
declare -A background=()
# The step that the foreground runs or waits for.
current=
# The CPU-seconds that the total is compared with, if the run has a budget.
budget=
# If the run can resume: its commit, the directory with a file for each step that has passed, and the steps that run anyway.
commit=
passed=
repeated=

is_at_commit() { [[ $(git rev-parse HEAD) == "$commit" && -z $(git --no-optional-locks status --porcelain) ]]; }

# resume_except NAME...: from now on, other steps are skipped if they have passed on this commit with the same settings.
resume_except() {
    local settings
    commit=$(git rev-parse HEAD)
    if ! is_at_commit; then
        echo 'warning: the checkout has uncommitted changes, so this run neither resumes nor records its steps' >&2
        return
    fi
    settings=$(env | sed -nE '/^(KVORUM|PYTEST_)/p' | LC_ALL=C sort | git hash-object --stdin)
    passed=$logs/passed/$commit-${settings:0:8}
    repeated=" $* "
    mkdir -p "$passed"
}

# not_checked TEXT: says what a step has left out. The end of the run repeats it.
not_checked() { echo "not checked: $1" | tee -a "$omissions"; }

begin() {
    current=$1
    printf '\n=== %s (%s s)\n' "$1" "$SECONDS"
}

# timed NAME REMARK: adds a line to $times, with the step's elapsed, user and system seconds.
# In a subshell, `time` does not count the background steps that end meanwhile.
timed() (
    TIMEFORMAT="$1 real=%1R user=%1U sys=%1S $2"
    { time "step_$1" 2>&3 3>&-; } 3>&2 2>>"$times"
)

# resumed NAME REMARK: like `timed`, but skips or records the step if the run can resume.
resumed() {
    if [[ -z $passed || $repeated == *" $1 "* ]]; then
        timed "$@"
    elif [[ -s $passed/$1 ]]; then
        echo "skipped, because it has passed on ${commit:0:8}"
        echo "$(<"$passed/$1") passed in an earlier run" >>"$times"
    else
        timed "$@"
        if ! is_at_commit; then
            echo "error: the checkout has changed, so '$1' does not count for ${commit:0:8} (see \`git status\`)" >&2
            return 1
        fi
        grep "^$1 " "$times" | cut -d ' ' -f 1-4 >"$passed/$1"
    fi
}

run() {
    begin "$1"
    resumed "$1" ''
}

# start PRIORITY NAME...: runs steps in the background, one after the other. The priorities:
#   normal  for tests, which would otherwise miss their deadlines; they need a network of their own
#   low     for builds and lints, on the processor time that the tests leave
# The first step waits for $delay_seconds, if that is set.
start() {
    mkdir -p "$logs"
    # Job control gives it a process group, so that `finish` can end all of it.
    set -m
    (
        self=$BASHPID
        [ "$1" = normal ] || renice -n 19 -p "$self" >/dev/null
        sleep "${delay_seconds:-0}"
        for name in "${@:2}"; do
            echo "--- $name"
            resumed "$name" "in the background ($1)"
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

# Prints the table of times. The locale may have given them a decimal comma.
report_times() {
    sed 's/[a-z]*=//g; s/,/./g' "$times" | LC_ALL=C awk -v elapsed="$SECONDS" -v budget="$budget" '
        function row(name, seconds, cpu, remark) {
            printf "%-13s %7.0f s %7.0f s%s\n", name, seconds, cpu, remark == "" ? "" : "  " remark
        }
        BEGIN { printf "%-13s %9s %9s\n", "step", "elapsed", "CPU" }
        {
            remark = $0
            sub(/^[^ ]+ [^ ]+ [^ ]+ [^ ]+ ?/, "", remark)
            row($1, $2, $3 + $4, remark)
            total += $3 + $4
        }
        END { row("total", elapsed, total, budget ? sprintf("%.0f%% of the budget of %d CPU-seconds", 100 * total / budget, budget) : "") }'
}

finish() {
    local status=$? group
    for group in "${background[@]}"; do
        kill -- "-$group" 2>/dev/null || true
    done
    printf '\n=== times\n'
    report_times
    cat "$omissions"
    rm "$times" "$omissions"
    if ((status == 0)); then
        echo "passed in $SECONDS s${passed:+ on ${commit:0:8}}"
    elif [[ -n $passed ]]; then
        echo "FAILED after $SECONDS s in: $current; to resume: .ci/run release" >&2
    else
        echo "FAILED after $SECONDS s; to repeat that part: .ci/run $current" >&2
    fi
}
trap finish EXIT
trap 'exit 129' HUP
trap 'exit 130' INT
trap 'exit 143' TERM
