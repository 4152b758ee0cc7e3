#!/usr/bin/env bash
# Steps that change nothing.

send_each() { while read -r line; do send "$1" "$line"; done; }
send_file() { [ ! -e "$2" ] || send "$1" "$(base64 -w 0 "$2")"; }

inspect() {
    local tool interface
    send system "$(sed -n 's/^PRETTY_NAME=//p' /etc/os-release | tr -d '"')"
    send glibc "$(getconf GNU_LIBC_VERSION | cut -d ' ' -f 2)"
    send architecture "$(dpkg --print-architecture)"
    send host_name "$(uname -n)"
    send boot "$(cat /proc/sys/kernel/random/boot_id)"
    send memory_kb "$(awk '/^MemTotal:/ { print $2 }' /proc/meminfo)"
    send free_kb "$(df -k --output=avail /usr /var/lib /var/cache | sed 1d | sort -n | head -n 1)"
    for tool in apt-get ip ss; do
        has "$tool" || send missing "$tool"
    done
    [ -d /run/systemd/system ] || send missing systemd
    ip -o address show up scope global |
        awk '$2 !~ /^(lo$|docker|br-|veth|virbr|temps)/ && !/ (temporary|deprecated) / { sub("/.*", "", $4); print $4 }' | send_each address
    ss -Hltnp | sed -nE 's/^([^ ]+ +){3}[^ ]*:([0-9]+) [^"]*("([^"]*)".*)?/\2 \4/p' | sort -u | send_each listener
    for interface in $({ ip -4 route show default && ip -6 route show default; } | grep -oP 'dev \K[^ ]+'); do
        ip -o link show dev "$interface" | grep -oP ' mtu \K[0-9]+' | send_each mtu
    done
    ! is_ufw_active || send ufw active
    inspect_docker
    inspect_temps
    send time "$(date +%s)"
}

inspect_docker() {
    if [[ $(command -v docker) == /snap/* ]]; then
        send docker snap
    elif has dockerd; then
        send docker "$(dockerd --version | sed -E 's/^[^0-9]*([0-9.]+).*/\1/')"
    elif has docker && [[ $(docker --version 2>&1) == *odman* ]]; then
        send docker podman
    fi
    # Also list the ports that containers publish, which may have only a firewall rule and no listener.
    if systemctl is-active --quiet docker; then
        timeout 10 docker ps --format '{{.Ports}}' | grep -oE '[0-9]+->[0-9]+/tcp' | sed 's/->.*/ a container/' | send_each listener
    fi
}

inspect_temps() {
    ! is_installed temps || send version "$(package_version)"
    ! is_member || send cluster "$(sha256sum <"$(data_dir)/identity/ca.pem")"
    [ ! -e "$(data_dir)/removed" ] || fail "its node was removed from its cluster; to use the machine again, move $(data_dir) away"
    ! is_upgrade_pending || send upgrade pending
    [ ! -s "$CACHE/failure" ] || send progress "its last upgrade was reverted: $(tail -n 1 "$CACHE/failure")"
    send service "$(service_property ActiveState)"
    send firewall "$(firewall_state)"
    [ ! -e "$CACHE/new.deb" ] || send uploaded "$(sha256sum <"$CACHE/new.deb" | cut -d ' ' -f 1)"
    [ ! -s "$SIGNER" ] || send signer "$(head -n 1 "$SIGNER")"
    send_file config "$CONFIG"
    send_file firewall_config /etc/temps/firewall.conf
}

# Reports what an upgrade would change on this machine, beyond what the cluster knows.
inspect_changes() {
    has docker && systemctl is-active --quiet docker || return 0
    [ "$(firewall_state)" != unset ] || ports_used_by_containers | sort -nu | without_allowed_ports | send_each closed_port
    pools_without_reset | send_each pool_without_reset
}

# Prints the ports of this machine to which containers are connected. The firewall leaves published ports open.
ports_used_by_containers() {
    local port peer
    awk 'NR == FNR { if (!/"docker-proxy"/) { sub(/.*:/, "", $4); listens[$4] }; next }
        { sub(/.*:/, "", $3); sub(/:[0-9]+$/, "", $4); gsub(/[][]|::ffff:/, "", $4); if ($3 in listens) print $3, $4 }' \
        <(ss -Hltnp) <(ss -Htn state established) | sort -u | while read -r port peer; do
        [[ ! $(ip -o route get "$peer" 2>/dev/null) =~ ^[^\ ]+(\ from\ ::)?\ dev\ (docker0|br-temps|br-[0-9a-f]{12}) ]] || echo "$port"
    done
}

without_allowed_ports() {
    local port range allowed edge
    # shellcheck source=/dev/null
    allowed=$([ ! -e /etc/temps/firewall.conf ] || . /etc/temps/firewall.conf; echo "${ALLOW_PORTS:-}")
    edge=$(sed -nE "s/^[[:space:]]*(edge\.)?https?[[:space:]]*=.*:([0-9]+)[\"'].*/\2/p" "$CONFIG")
    while read -r port; do
        for range in 53 80 443 $edge $allowed; do
            [ "$port" -lt "${range%-*}" ] || [ "$port" -gt "${range#*-}" ] || continue 2
        done
        echo "$port"
    done
}

# Prints the databases whose connection pool on this machine does not reset its sessions.
pools_without_reset() {
    local id database part settings
    timeout 10 docker ps --filter label=dev.temps.process=pool \
        --format '{{.ID}} {{.Label "dev.temps.project"}} {{.Label "dev.temps.environment"}}' | while read -r id database part; do
        [[ $part == pool-* ]] || continue
        settings=$(timeout 10 docker exec "$id" psql -XAt -p 6432 -U pgbouncer -c 'show config' pgbouncer) || continue
        [[ $settings == *'server_reset_query|reset all'* ]] || echo "$database"
    done
}

# probe 'ADDRESS PORT'...: reports the reachable targets. A refused connection counts, because nothing listens yet. Port
# 0 means a ping.
probe() {
    local target
    for target in "$@"; do
        if is_reachable "${target% *}" "${target#* }"; then send reached "$target"; fi &
    done
    wait
}

is_reachable() {
    local error
    if [ "$2" -eq 0 ]; then
        ping -c 1 -w 3 "$1"
    else
        error=$(timeout 4 bash -c ": <'/dev/tcp/$1/$2'" 2>&1) || [[ $error == *'Connection refused'* ]]
    fi
}

read_admin_token() { send token "$(cat "$(data_dir)/admin-token")"; }
