#!/usr/bin/env bash
# The client sends the files of this directory to bash on a machine, followed by the call of one step.

export LC_ALL=C PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:/snap/bin
# Suspend needrestart, which would restart the engine and with it the applications.
export DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1
export CONFIG=/etc/temps/server.toml SIGNER=/etc/temps/release-signer CACHE=/var/cache/temps
export FIREWALL_STATE=/var/lib/temps-firewall
umask 022
exec 8>&1

# send KEY VALUE: sends a line to the client. The subshell keeps SIGPIPE from killing the step if the client is gone.
send() { (printf 'temps: %s %s\n' "$1" "$2" >&8) 2>/dev/null || true; }

fail() {
    printf '%s\n' "$*" >&2
    exit 1
}

has() { command -v "$1" >/dev/null; }

data_dir() {
    local configured
    configured=$(sed -nE "s/^[[:space:]]*data_dir[[:space:]]*=[[:space:]]*[\"']([^\"']*).*/\1/p" "$CONFIG" 2>/dev/null) || true
    printf '%s\n' "${configured:-/var/lib/temps}"
}

is_member() { [ -e "$(data_dir)/identity/node.id" ]; }
is_installed() { [ "$(dpkg-query -W -f '${db:Status-Status}' "$1" 2>/dev/null)" = installed ]; }
package_version() { dpkg-query -W -f '${Version}' temps 2>/dev/null | tr '~' -; }
service_property() { systemctl show --value --property "$1" temps; }
server_log() { journalctl --no-pager --output cat --lines 8 --unit temps; }
is_ufw_active() { has ufw && [[ $(ufw status) == 'Status: active'* ]]; }

# Prints enabled, disabled or masked. Prints unset if the firewall has never been on, so that the next package enables it.
firewall_state() {
    local state
    state=$(systemctl is-enabled temps-firewall 2>/dev/null) || true
    if [[ $state == enabled || $state == masked || -e $FIREWALL_STATE ]]; then echo "$state"; else echo unset; fi
}

# Reports whether the user needs sudo. This is the only step that does not run as root.
identify() {
    send connection "${SSH_CONNECTION:-}"
    if [ "$(id -u)" -eq 0 ]; then
        send privilege root
    elif sudo -k -n bash -c true 2>/dev/null; then
        send privilege sudo
    elif has sudo; then
        send privilege password
    fi
}

# run_step STEP ARGUMENT...: runs a step with its output in a file, so that it finishes even if the connection breaks. A
# lock makes the next step wait for it.
run_step() {
    local status
    (umask 077 && mkdir -p /run/temps-setup)
    exec 9>/run/temps-setup/lock
    if ! flock --nonblock 9; then
        send progress 'waiting for a step of an earlier command'
        flock --wait 1800 9 || fail 'a step of an earlier command still runs; its output is in /run/temps-setup/log'
    fi
    (
        set -eu
        "$@"
    ) >/run/temps-setup/log 2>&1 9>&-
    status=$?
    [ "$status" -eq 0 ] || tail -n 15 /run/temps-setup/log >&2
    return "$status"
}
