# shellcheck shell=bash
# What the checks of packages share.
. "$(dirname "${BASH_SOURCE[0]}")/common.sh"

# expect WHAT FOUND EXPECTED
expect() { [ "$2" = "$3" ] || fail "$1: found '$2', expected '$3'"; }

# contains WHAT TEXT PART
contains() { [[ $2 == *"$3"* ]] || fail "$1: '$3' is missing in: $2"; }

# eventually WHAT COMMAND...: waits until the command succeeds.
eventually() {
    local deadline=$((SECONDS + 120))
    until "${@:2}" >/dev/null 2>&1; do
        ((SECONDS < deadline)) || fail "waited in vain until $1"
        sleep 0.1
    done
}

# is_member NAME: the member of the caller's function `inside` has published this name.
is_member() { [[ $(inside kvorum member list --endpoints 127.0.0.1:2379) == *" $1 "* ]]; }

# isolated SCRIPT ARGUMENT...: runs the script again with its own mounts, processes and loopback network. The default ports
# are free there, and every process ends with the script. Needs root.
isolated() {
    if [ $$ != 1 ]; then
        need ip
        exec unshare --mount --net --pid --fork --kill-child --mount-proc "$@"
    fi
    ip link set lo up
}
