# shellcheck shell=bash disable=SC2034
# What the scripts of this folder share. They run on Debian 12 or later.
set -euo pipefail
umask 022
checkout=$(realpath "$(dirname "${BASH_SOURCE[0]}")/../..")
scripts=$checkout/tools/package
# Files that later runs use again.
cache=$checkout/target/package-cache
target=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-$checkout/target}")
# The variable lets the checks pack an older program.
version=${PACKAGE_VERSION:-$(sed -n 's/^version = "\(.*\)"$/\1/p' "$checkout/Cargo.toml")}
# Files in archives carry the time of the commit, so that packing twice gives the same checksums.
SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git -C "$checkout" log -1 --format=%ct 2>/dev/null || date +%s)}
export SOURCE_DATE_EPOCH

step() { printf -- '--- %s (%s s)\n' "$1" "$SECONDS" >&2; }

fail() {
    echo "error: $1" >&2
    exit 1
}

# The name that Rust, gcc and rpm have for an architecture of Debian.
machine() {
    case $1 in
    amd64) echo x86_64 ;;
    arm64) echo aarch64 ;;
    *) fail "unknown architecture '$1' (use amd64 or arm64)" ;;
    esac
}

# need NAME...: installs tools, for a caller that does not need their directories.
need() { "$checkout/tools/install" "$@" >/dev/null; }

# Sets `work` to a directory that is removed at the end.
make_work() {
    work=$(mktemp -d)
    trap 'rm -rf --one-file-system "$work"' EXIT
}

# system_tree PROGRAM EXTRAS TREE UNITS ZSH LICENCES: the files that the .deb and the .rpm share. The last three are the
# directories in which distributions differ.
system_tree() {
    local program=$1 extras=$2 tree=$3 units=$4 zsh=$5 licences=$6
    install -D -m 755 "$program" "$tree/usr/bin/kvorum"
    install -D -m 644 "$checkout/deploy/package/kvorum.toml" "$tree/etc/kvorum/kvorum.toml"
    install -D -m 644 "$extras/completion/kvorum.bash" "$tree/usr/share/bash-completion/completions/kvorum"
    install -D -m 644 -t "$tree/usr/share/fish/vendor_completions.d" "$extras/completion/kvorum.fish"
    install -D -m 644 -t "$tree/$zsh" "$extras/completion/_kvorum"
    install -D -m 644 -t "$tree/$licences" "$extras"/LICENSE-*
    install -D -m 644 -t "$tree/usr/share/doc/kvorum" "$extras"/*.md
    cp -r "$extras/manual" "$tree/usr/share/doc/kvorum/"
    # The unit for installations by hand, without its instructions. A variable would override data-dir of the file.
    mkdir -p "$tree/$units"
    sed -e '/^\[Unit\]/,$!d' -e 's#^ExecStart=/usr/local/bin/#ExecStart=/usr/bin/#' \
        -e 's#^Environment=KVORUM_DATA_DIR=.*#Environment=KVORUM_CONFIG=/etc/kvorum/kvorum.toml#' \
        "$checkout/deploy/kvorum.service" >"$tree/$units/kvorum.service"
}
