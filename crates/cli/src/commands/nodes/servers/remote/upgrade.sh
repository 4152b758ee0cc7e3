#!/usr/bin/env bash
# Steps that upgrade a node. The machine checks its own server and edge, so it reverts a bad upgrade even if the client
# is gone.

WATCH_SECONDS=10
SERVICE_LIMITS=/run/systemd/system/temps.service.d/upgrade.conf

# hold_upgrade_lock HOLDER: holds the lock until the input ends, or has had no line for a minute. It runs beside the steps.
hold_upgrade_lock() {
    local lock=/run/temps-setup/upgrade
    (umask 077 && mkdir -p /run/temps-setup)
    exec 7>>"$lock" || return
    # The session of a command that was just interrupted may still be closing.
    if ! flock --wait 5 7; then
        send holder "$(cat "$lock")"
        return
    fi
    printf '%s\n' "$1" >"$lock" || return
    send locked "$1"
    while read -r -t 60; do :; done
}

# limit_service SETTING...: applies settings to the service until the step ends. Without them, systemd waits for a server
# that hangs: forever at its start, and two minutes at its stop.
limit_service() {
    trap 'rm -f "$SERVICE_LIMITS"; systemctl daemon-reload' EXIT
    write_file "$SERVICE_LIMITS" 644 root "$(printf '%s\n' '[Service]' "$@")"
    systemctl daemon-reload
}

# An upgrade is pending from its installation until it is confirmed or reverted.
is_upgrade_pending() { [ -s "$CACHE/pending" ] && [ "$(cat "$CACHE/pending")" = "$(package_version)" ]; }

# check_package VERSION
check_package() {
    local version
    install_missing curl
    [ "$(firewall_state)" != unset ] || install_missing nftables
    dpkg-deb --extract "$CACHE/new.deb" "$CACHE/files"
    version=$(timeout --signal=KILL 30 "$CACHE/files/usr/bin/temps" --version) || true
    rm -r "$CACHE/files"
    [[ "$version " == "temps $1 "* ]] || fail "the package's program does not run here, or is not version $1"
    apt_install --allow-downgrades --download-only "$CACHE/new.deb"
}

# dpkg leaves /etc alone if a package omits it.
save_previous() {
    local root=$CACHE/files
    copy_installed "$root" '^/usr/'
    dpkg-deb -Znone --build "$root" "$CACHE/previous.deb"
    rm -r "$root"
    sync "$CACHE/previous.deb"
}

# responds URL ADDRESS: whether this machine's edge responds as it should to a visitor.
responds() {
    [[ $(curl --disable --silent --insecure --noproxy '*' --max-time 5 --output /dev/null --write-out '%{http_code}' \
        --user-agent temps-upgrade --connect-to "::$2" "$1") =~ ^([23]..|40[13]|429)$ ]]
}

check_pages() {
    local url address
    while read -r url address; do
        responds "$url" "$address" || { sleep 1 && responds "$url" "$address"; } ||
            fail "$url responded before the upgrade, and fails now; if that is the application's fault, add --force"
    done <"$CACHE/pages"
}

runs_installed_program() { cmp -s "/proc/$1/exe" /usr/bin/temps; }
is_serving() {
    systemctl is-active --quiet temps && runs_installed_program "$(service_property MainPID)" &&
        runs_installed_program "$(cat "$(data_dir)/edge.pid")"
}
process_ids() { printf '%s %s\n' "$(service_property MainPID)" "$(cat "$(data_dir)/edge.pid")"; }

check_node() {
    [ "$(process_ids)" = "$(cat "$CACHE/processes")" ] || fail "$(server_log)"$'\nthe new server or its edge has exited'
    check_pages
}

# watch_node SECONDS
watch_node() {
    local server deadline=$((SECONDS + $1))
    server=$(service_property MainPID)
    until is_serving; do
        [[ $server -ne 0 && $(service_property MainPID) -eq $server && $(service_property NRestarts) -eq 0 ]] ||
            fail "$(server_log)"$'\nthe new server has exited, or did not start in time'
        [ "$SECONDS" -lt "$deadline" ] || fail "$(server_log)"$'\nthe new server or its edge did not start in time'
        sleep 0.3
    done
    process_ids >"$CACHE/processes"
    deadline=$((SECONDS + WATCH_SECONDS))
    while check_node && [ "$SECONDS" -lt "$deadline" ]; do
        sleep 1
    done
}

# switch_package VERSION CHECKSUM SECONDS 'URL ADDRESS'...
switch_package() {
    local page reason
    has_checksum "$CACHE/new.deb" "$2" || fail 'another command has uploaded another package'
    if [ "$(package_version)" = "$1" ]; then
        is_upgrade_pending || fail 'another command has upgraded this node'
        # Drop the pages of applications that were removed since the interruption.
        printf '%s\n' "${@:4}" | grep -xFf "$CACHE/pages" >"$CACHE/pages.new" || true
        mv "$CACHE/pages.new" "$CACHE/pages"
    else
        save_previous
        firewall_state >"$CACHE/firewall"
        : >"$CACHE/pages"
        for page in "${@:4}"; do
            if responds "${page% *}" "${page#* }"; then echo "$page" >>"$CACHE/pages"; fi &
        done
        wait
    fi
    write_file "$CACHE/pending" 644 root "$1"
    limit_service "TimeoutStartSec=$3" TimeoutStartFailureMode=kill
    if reason=$(apt_install --allow-downgrades "$CACHE/new.deb" 2>&1) && reason=$(watch_node "$3" 2>&1); then
        return
    fi
    tail -n 10 <<<"$reason" | tee "$CACHE/failure" | send_each progress
    send progress 'putting the previous package back'
    revert "$3"
}

# revert SECONDS
revert() {
    local deadline
    [ -e "$CACHE/pending" ] || fail 'another command has finished the upgrade of this node'
    limit_service TimeoutStopSec=10
    # The firewall may be why the upgrade has failed.
    if grep -qsx unset "$CACHE/firewall"; then
        systemctl disable --now temps-firewall || true
        rm -rf "$FIREWALL_STATE"
    fi
    # Try dpkg first, because apt refuses to run beside a half-installed package. Fall back to apt, which waits for the
    # lock.
    dpkg --force-confold --install "$CACHE/previous.deb" || apt_install --allow-downgrades "$CACHE/previous.deb"
    systemctl reset-failed temps
    systemctl --no-block start temps
    deadline=$((SECONDS + $1))
    until is_serving; do
        if systemctl is-failed --quiet temps && [ "$(service_property ExecMainStatus)" -eq 10 ]; then
            apt_install "$CACHE/new.deb"
            systemctl --no-block start temps
            rm "$CACHE/pending"
            fail 'the cluster has switched to a log format that the previous version cannot read, so the new one stays'
        fi
        [ "$SECONDS" -lt "$deadline" ] || fail "$(server_log)"$'\nthe previous version is installed, but does not serve'
        sleep 0.3
    done
    rm -f "$CACHE/pending"
    send reverted "$(package_version)"
}

confirm() {
    check_node
    rm -f "$CACHE/pending" "$CACHE/failure"
}
