# shellcheck shell=sh
# What the .deb and the .rpm do when they are installed and removed. Their scripts consist of this file and calls of it.
# Nothing here starts or restarts a member: a first start founds a cluster, and a restart needs the other members.

has_systemd() { [ -d /run/systemd/system ]; }

# A unit that was copied there by hand hides the unit of the package, and runs another program.
has_other_unit() {
    [ -f /etc/systemd/system/kvorum.service ] && ! grep -q '^ExecStart=/usr/bin/kvorum' /etc/systemd/system/kvorum.service
}

add_user() (
    # While the unit of 0.2.0 runs, systemd reports a temporary user of this name.
    export SYSTEMD_NSS_DYNAMIC_BYPASS=1
    getent group kvorum >/dev/null || groupadd --system kvorum
    getent passwd kvorum >/dev/null ||
        useradd --system --gid kvorum --home-dir /var/lib/kvorum --no-create-home --shell /usr/sbin/nologin kvorum
)

# create_settings PREVIOUS-VERSION, for the .deb. An upgrade does not bring a deleted file back, because the example would
# bootstrap a new cluster.
create_settings() {
    settings=/etc/kvorum/kvorum.toml
    [ -n "$1" ] || [ -e $settings ] || [ -L $settings ] || install -m 644 /usr/share/kvorum/kvorum.toml $settings
}

purge_settings() {
    rm -f /etc/kvorum/kvorum.toml
    rmdir /etc/kvorum 2>/dev/null || true
}

after_install() {
    add_user
    for directory in /var/lib/kvorum /var/log/kvorum; do
        [ -e $directory ] || [ -L $directory ] || install -d -m 700 -o kvorum -g kvorum $directory
    done
    if has_systemd; then systemctl daemon-reload || true; fi
    if has_other_unit; then
        echo 'kvorum: /etc/systemd/system/kvorum.service hides the unit of this package. To use the package, remove that file'
        echo 'and /usr/local/bin/kvorum, then run: systemctl daemon-reload && systemctl reenable kvorum && systemctl restart kvorum'
    elif has_systemd && [ "$(systemctl show --property MainPID --value kvorum.service)" != 0 ]; then
        echo 'kvorum: the member still runs the previous program. Restart one member at a time: systemctl restart kvorum'
    elif [ ! -e /var/lib/kvorum/identity ] && [ ! -e /var/lib/kvorum/data ]; then
        echo 'kvorum: edit /etc/kvorum/kvorum.toml, then start the member: systemctl enable --now kvorum'
    fi
}

before_removal() {
    if has_other_unit; then return; fi
    if has_systemd; then systemctl stop kvorum.service; fi
    if command -v systemctl >/dev/null; then systemctl --quiet --no-reload disable kvorum.service || true; fi
}

# The data stays, and so does the user that owns it.
after_removal() {
    if ! has_other_unit; then rmdir /var/lib/kvorum /var/log/kvorum 2>/dev/null || true; fi
    if has_systemd; then systemctl daemon-reload || true; fi
}
