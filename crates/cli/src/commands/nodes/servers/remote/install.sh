#!/usr/bin/env bash
# Steps that turn a machine into a node. Each is idempotent.

# Waits for dpkg's lock, because a new machine often installs its updates right after its first boot.
apt_install() {
    dpkg --force-confold --configure --pending || true
    apt-get install -q -y --no-remove --no-install-recommends -o DPkg::Lock::Timeout=600 -o Dpkg::Use-Pty=0 \
        -o Dpkg::Options::=--force-confold "$@"
}

# Retries while the lists are locked, and ignores other errors, so that one broken source does not stop the
# installation.
update_lists() {
    local output deadline=$((SECONDS + 300))
    until output=$(apt-get update -q 2>&1) || [[ $output != *'Could not get lock'* || $SECONDS -gt $deadline ]]; do
        sleep 3
    done
    printf '%s\n' "$output"
}

install_missing() {
    local package missing=()
    for package in "$@"; do
        is_installed "$package" || missing+=("$package")
    done
    [ "${#missing[@]}" -gt 0 ] || return 0
    update_lists
    apt_install "${missing[@]}"
}

# write_file PATH MODE GROUP CONTENT
write_file() {
    mkdir -p "${1%/*}"
    (umask 077 && printf %s "$4" >"$1.new")
    chgrp "$3" "$1.new"
    chmod "$2" "$1.new"
    sync "$1.new"
    mv "$1.new" "$1"
}

# open_ports ADDRESS: only adds rules, so it cannot lock anybody out.
open_ports() {
    ufw allow 80,443,7400/tcp comment Temps
    ufw allow proto tcp to "$1" port 7401 comment 'Temps nodes'
}

# Keeps IPv6 default routes that come from router advertisements. IPv6 for containers enables forwarding, and the
# kernel then ignores advertisements by default.
keep_advertised_routes() {
    local interface setting
    for interface in $(ip -6 route show default proto ra | grep -oP 'dev \K[^ ]+'); do
        setting=net/ipv6/conf/$interface/accept_ra
        if [ "$(cat "/proc/sys/$setting")" = 1 ]; then
            write_file "/etc/sysctl.d/60-temps-$interface.conf" 644 root "$setting = 2"$'\n'
            echo 2 >"/proc/sys/$setting" || true
        fi
    done
}

# install_docker DAEMON-CONFIG
install_docker() {
    local packages=(docker.io)
    keep_advertised_routes
    [ -e /etc/docker/daemon.json ] || write_file /etc/docker/daemon.json 644 root "$1"
    update_lists
    # Debian 13 ships the Docker CLI as a separate package.
    [[ $(apt-cache depends docker.io) != *': docker-cli'* ]] || packages+=(docker-cli)
    ! grep -qs Y /sys/module/apparmor/parameters/enabled || packages+=(apparmor)
    apt_install "${packages[@]}"
}

has_checksum() { [ "$(sha256sum <"$1")" = "$2  -" ]; }

# receive_package CHECKSUM: the package is the rest of the standard input.
receive_package() {
    local reader
    mkdir -p "$CACHE"
    : >"$CACHE/upload"
    cat <&0 >>"$CACHE/upload" &
    reader=$!
    # The upload ends after a minute of silence, because a client that has vanished would block all later steps.
    while kill -0 "$reader" 2>/dev/null; do
        [ $((EPOCHSECONDS - $(stat -c %Y "$CACHE/upload"))) -lt 60 ] || kill "$reader" || true
        sleep 0.2
    done
    if ! has_checksum "$CACHE/upload" "$1"; then
        rm -f "$CACHE/upload"
        fail 'the package arrived incomplete'
    fi
    mv "$CACHE/upload" "$CACHE/new.deb"
}

# save_signer PUBLIC-KEY: clients require this key of later packages.
save_signer() { write_file "$SIGNER" 644 root "$1"$'\n'; }

install_package() {
    install_missing ca-certificates curl git nftables
    apt_install --allow-downgrades "$CACHE/new.deb"
}

# copy_firewall STATE CONFIG: gives the firewall for containers the state and the exceptions of another node.
copy_firewall() {
    # Replace only an unmodified file, so that this machine's own exceptions stay.
    if [ -n "$2" ] && cmp -s /etc/temps/firewall.conf /usr/share/temps/firewall.conf; then
        write_file /etc/temps/firewall.conf 644 root "$2"
    fi
    [ -e /usr/lib/systemd/system/temps-firewall.service ] || return 0
    # If nobody has chosen, a package that turns the firewall on in upgrades keeps it on here too.
    [ "$1" != unset ] || [ ! -e "$FIREWALL_STATE" ] || return 0
    [ "$1" = enabled ] || systemctl disable temps-firewall
    [ "$1" != masked ] || systemctl mask temps-firewall
}

# configure CONFIG JOIN-TOKEN
configure() {
    # Stop the server and check again, because an interrupted command may have left it about to join.
    is_member || systemctl stop temps-http.socket temps-https.socket temps
    if is_member; then
        printf %s "$1" | cmp -s - "$CONFIG" || fail 'it has become a node since the inspection, by another command'
        return
    fi
    ! has dockerd || systemctl enable --now docker
    [ ! -e "$CONFIG" ] || [ -e "$CONFIG.orig" ] || cp -p "$CONFIG" "$CONFIG.orig"
    [ -z "$2" ] || write_file /etc/temps/join-token 640 temps "$2"
    write_file "$CONFIG" 644 root "$1"
}

start_server() {
    local deadline=$((SECONDS + 120))
    systemctl is-enabled --quiet temps || systemctl --quiet enable temps
    systemctl reset-failed temps 2>/dev/null || true
    systemctl --no-block start temps
    until systemctl is-active --quiet temps; do
        if systemctl is-failed --quiet temps || [[ $(service_property NRestarts) -ge 3 || $SECONDS -gt $deadline ]]; then
            server_log
            fail 'the server did not start'
        fi
        sleep 0.3
    done
}

start_address_helper() { systemctl enable --now temps-address; }

# check_destination SECRET-KEY LOCATION...: tests a backup destination. Does nothing before version 0.16, which lacks
# the command.
check_destination() {
    /usr/bin/temps check-destination --help >/dev/null 2>&1 || return 0
    printf %s "$1" | /usr/bin/temps check-destination -- "${@:2}"
}

# recover RECOVERY-KEY SECRET-KEY FLAG...: passes the keys in files under /run, so that they reach neither a command
# line nor a disk.
recover() {
    local keys=/run/temps-setup/keys flags=("${@:3}") status
    write_file "$keys/recovery" 600 root "$1"
    write_file "$keys/secret" 600 root "$2"
    [ -z "$2" ] || flags+=(--secret-key-file "$keys/secret")
    # Hide the closing instructions, because the client itself logs in and joins the other machines.
    TEMPS_RECOVER_DETAILED_EXIT_CODE=true /usr/bin/temps recover --key-file "$keys/recovery" "${flags[@]}" 2>&1 |
        grep --line-buffered -vE '^(To log in:|The cluster is back|$)' | send_each progress
    status=${PIPESTATUS[0]}
    rm -r "$keys"
    # Exit code 9 means that the cluster runs, but something is missing.
    if [ "$status" -eq 0 ]; then
        send recovery complete
    elif [ "$status" -ne 9 ]; then
        fail 'the recovery has failed, for the reason above'
    fi
}
