"""`temps nodes upgrade`."""

import json
import os
import signal
import unittest
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager

from world import World, released_packages, released_program, wait_until
from world.host import CHECKOUT

UNIT = "files/usr/lib/systemd/system/temps.service"
# Kills the server 7 s after its start, by when the new edge has taken over.
CRASH_LATER = f"""sed -i '/^Type=/a ExecStartPost=sh -c "(sleep 7; kill -9 $$MAINPID) &"' {UNIT}"""
HANG_AT_START = f"""sed -i 's|^ExecStart=.*|ExecStart=/usr/bin/env --ignore-signal=TERM sleep infinity|' {UNIT}"""


def upgrade_to_0_17(world: World) -> None:
    old = released_program("0.17.0")
    upgrade = f"{old} nodes upgrade --from {released_packages('0.17.0')}"
    wait_until("the cluster is healthy", lambda: world.run(f"{upgrade} --dry-run", check=False).returncode == 0, 300)
    world.run(f"{upgrade} -y && {old} cluster upgrade -y", timeout=1200)


class Upgrade(unittest.TestCase):
    def test_upgrade_of_a_cluster_from_0_15_fails_no_request(self) -> None:
        old, released = released_program("0.17.0"), released_packages("0.17.0")
        with World("a", "b", "c") as world:
            repack(world, "garbage", "echo garbage >files/usr/bin/temps")
            repack(world, "exits", f"sed -i 's/temps server$/& --unknown/' {UNIT}")
            repack(world, "crashes", CRASH_LATER)
            world.run(f"{old} cluster create root@a root@b root@c --domain apps.example.com --from {released_packages('0.15.0')}")
            world.provide_images()
            world.run(f"{old} databases create db --for shop && {old} deploy shop shop -y", timeout=1200)
            self.assertIn("upgrade every node to 0.17", world.run("temps nodes upgrade -y", check=False).stderr)
            upgrade_to_0_17(world)
            wait_until("the database has its copies", lambda: world.run("temps nodes upgrade --dry-run", check=False).returncode == 0, 300)
            # Delete these files, which a cluster that was set up by hand does not have.
            world.run("rm .config/temps/machines.toml && for name in a b c; do ssh root@$name rm -r /var/cache/temps; done")
            self.assertIn("name all machines once", world.run("temps nodes upgrade -y", check=False).stderr)
            state = "cat /etc/temps/server.toml; docker ps --quiet"
            before = [server.run(state).stdout for server in world.servers.values()]

            with self.visitors(world, "-X POST http://shop.apps.example.com/orders") as statuses:
                for package, code in [("garbage", 1), ("exits", 3), ("crashes", 3)]:
                    result = world.run(f"temps nodes upgrade root@a root@b root@c -y --from {package}", check=False)
                    print(result.stderr)
                    self.assertEqual(result.returncode, code)
                    self.check_version(world, "0.17.0")
                    for server in world.servers.values():
                        server.run("! nft list table inet temps")
                status = json.loads(world.run("temps cluster status --json").stdout)
                result = world.run("temps nodes upgrade -y --json")
                print(result.stderr)
                self.check_version(world, current_version(world))
                # Kill the old edges now. Otherwise they would carry the replication for another hour.
                for server in world.servers.values():
                    server.run("find /proc/[0-9]*/exe -lname '/usr/bin/temps*(deleted)' | cut -d / -f 3 | while read pid; do kill -9 $pid; done")
                world.run("curl -fsS -m 30 -X POST http://shop.apps.example.com/orders")

            summary = json.loads(result.stdout)
            self.assertEqual(summary["nodes"][-1], "abc"[status["leader"] - 1])
            self.assertEqual((summary["changes"]["firewall"], summary["changes"]["overload"]), (["a", "b", "c"], ["shop (production)"]))
            for server in world.servers.values():
                server.run("nft list table inet temps")
            world.run(f"temps backups check {summary['backup']} --key-file .config/temps/recovery-*.key")
            self.assertEqual(int(world.run("curl -fsS http://shop.apps.example.com/orders/count").stdout), statuses["201"] + 1)
            self.assertEqual([server.run(state).stdout for server in world.servers.values()], before)
            self.assertIn("already run", world.run("temps nodes upgrade").stdout)
            world.run("temps cluster upgrade -y")
            self.assertIn("cannot read", world.run(f"temps nodes upgrade --downgrade --from {released}", check=False).stderr)

    def test_upgrade_from_0_17_with_both_databases_fails_no_request(self) -> None:
        """Follows all steps of docs/operate/upgrades.md, on a cluster that the old client has created."""
        old = released_program("0.17.0")
        with World("a", "b", "c") as world:
            world.run(
                f"""set -e; cd shop; cp {CHECKOUT}/tests/servers/shop_with_valkey.py .
                sed -i 's/python3-psycopg2/& python3-redis/' Dockerfile
                sed -i 's/web:application/shop_with_valkey:application/' temps.toml"""
            )
            world.run(f"{old} cluster create root@a root@b root@c --domain apps.example.com --from {released_packages('0.17.0')}")
            world.provide_images()
            world.run(f"{old} databases create db --pool --for shop", timeout=1200)
            world.run(f"{old} databases create queue --engine valkey --for shop", timeout=1200)
            world.run(f"{old} deploy shop shop -y")
            wait_until("the databases have their copies", lambda: world.run("temps nodes upgrade --dry-run", check=False).returncode == 0, 300)

            with self.visitors(world, "-X POST http://shop.apps.example.com/orders") as statuses:
                changes = json.loads(world.run("temps nodes upgrade --dry-run --json --from dist").stdout)["changes"]
                self.assertEqual(changes, {})
                print(world.run("temps nodes upgrade -y --from dist").stderr)
                self.check_version(world, current_version(world))
                world.run("temps cluster upgrade -y")
                for database in ["db", "queue"]:
                    advice = f"{database} has an image from an earlier version"
                    self.assertIn(advice, world.run("temps doctor", check=False).stdout)
                    print(world.run(f"temps databases update {database} -y", timeout=1200).stderr)
                    self.assertNotIn(advice, world.run("temps doctor", check=False).stdout)
                world.run(f"echo 'Now with free shipping' >shop/greeting.txt && {old} deploy shop shop -y")

            self.assertIn("free shipping", world.run("curl -fsS http://shop.apps.example.com/").stdout)
            for path in ["count", "count-in-valkey"]:
                self.assertEqual(int(world.run(f"curl -fsS http://shop.apps.example.com/orders/{path}").stdout), statuses["201"])

    def test_upgrade_turns_the_firewall_on_but_closes_no_port_in_use(self) -> None:
        with World("a") as world:
            a = world.servers["a"]
            repack(world, "exits", f"sed -i 's/temps server$/& --unknown/' {UNIT}")
            old = released_program("0.17.0")
            world.run(f"{old} cluster create root@a --domain apps.example.com --from {released_packages('0.15.0')}")
            world.run(f"{old} deploy hello hello -y")
            upgrade_to_0_17(world)
            # The application's container holds a connection to sshd.
            pid = "$(docker inspect --format '{{.State.Pid}}' $(docker ps --quiet --filter label=dev.temps.process=web | head -n 1))"
            a.run(f"systemd-run --unit client nsenter --target {pid} --net bash -c 'exec 3<>/dev/tcp/{a.private_ip}/22; sleep infinity'")
            dry_run = "temps nodes upgrade --dry-run --json"
            wait_until("the refusal", lambda: "connected to port 22 " in str(world.run(dry_run, check=False)), 60)
            a.run("echo ALLOW_PORTS=20-25 >/etc/temps/firewall.conf")
            changes = {"firewall": ["a"], "overload": ["hello (production)"], "images": ["hello (production)"]}
            self.assertEqual(json.loads(world.run(dry_run).stdout)["changes"], changes)

            with self.visitors(world, "http://hello.apps.example.com/", "a"):
                self.assertEqual(world.run("temps nodes upgrade -y --from exits", check=False).returncode, 3)
                a.run("! nft list table inet temps")
                listing = world.run("temps nodes upgrade -y").stderr
                print(listing)
                self.assertIn("a firewall keeps the containers", listing)
                a.run("nft list table inet temps | grep 20-25")
            a.run("systemctl disable --now temps-firewall && dpkg -i /var/cache/temps/new.deb && ! nft list table inet temps")

    def test_one_machine_behind_a_jump_host(self) -> None:
        with World("a", "gate") as world:
            a, old = world.servers["a"], current_version(world)
            new, relabel = next_version(old)
            repack(world, "next", relabel)
            repack(world, "crashes", f"{relabel} && {CRASH_LATER}")
            # This edge fails only the requests from its own machine.
            repack(world, "bad-edge", f"{relabel} && sed -i 's|temps server$|& --config /etc/bad-edge.toml|' {UNIT}")
            world.run("ssh-keygen -q -N '' -f signer && ssh-keygen -q -N '' -f stranger")
            sign(world, "next", "signer")
            world.start("python3 -m http.server --bind 127.0.0.1 8000 >/dev/null 2>&1")

            temps = "TEMPS_SUDO_PASSWORD=secret temps"
            create = f"{temps} cluster create careful@{a.private_ip} -J root@gate --domain apps.example.com"
            self.assertIn("incorrect password", world.run(create.replace("secret", "wrong"), check=False).stderr)
            output = world.run(create).stderr
            tunnel, variable = output.splitlines()[-2:]
            world.run(f"{tunnel} >/dev/null 2>&1; {variable}; temps deploy hello hello -y")
            keys = "until grep -qs sudo: terminal; do sleep 0.1; done; echo secret; until grep -q y/N terminal; do sleep 0.1; done; printf '\\3'"
            on_terminal = world.run(f"({keys}) | script -qefc 'temps nodes upgrade --from next --signer signer.pub' terminal", False, 60)
            self.assertEqual(on_terminal.returncode, 130, on_terminal.stdout)
            upgrade = f"{temps} nodes upgrade -y --from"
            signed = f"{upgrade} http://127.0.0.1:8000/next --signer"
            self.assertIn("not signed with the expected key", world.run(f"{signed} stranger.pub", check=False).stderr)

            with self.visitors(world, "http://hello.apps.example.com/", "a"):
                a.run("""sed '/^\\[edge]/a proxy_protocol = ["127.0.0.0/8"]' /etc/temps/server.toml >/etc/bad-edge.toml""")
                result = world.run(f"{upgrade} bad-edge", check=False)
                self.assertEqual((result.returncode, "and fails now" in result.stderr), (3, True), result.stderr)
                interrupt_after_installation(world, f"{upgrade} crashes", new)
                a.run("timeout 120 flock /run/temps-setup/lock true")
                self.assertIn(old, a.run("/proc/$(cat /var/lib/temps/edge.pid)/exe --version").stdout)
                interrupt_after_installation(world, f"{signed} signer.pub", new)
                self.assertIn(f"All nodes run Temps {new}", world.run(f"{signed} signer.pub").stdout)
                upgrade = upgrade.replace("--from", "--allow-unsigned --from")
                self.assertIn("add --downgrade", world.run(f"{upgrade} dist", check=False).stderr)
                self.assertIn(f"All nodes run Temps {old}", world.run(f"{upgrade} dist --downgrade").stdout)

            # Only the cluster sees this fault: the engine hangs from the installation on, until the previous package is back.
            hang = "ExecStartPost=+systemctl kill --kill-whom=main -s STOP docker"
            repack(world, "hangs", f"{relabel} && sed -i '/^Type=/a {hang}' {UNIT}")
            with world.start(f"{upgrade} hangs --timeout 30s") as process:
                assert process.stdout is not None
                for line in process.stdout:
                    print(line, end="")
                    if "putting the previous package back" in line:
                        a.run("systemctl kill --kill-whom=main -s CONT docker")
            self.assertEqual((process.returncode, a.run("temps --version").stdout.split()[1]), (3, old))

    def test_two_laptops_share_the_key_and_the_lock(self) -> None:
        with World("a", "b") as world:
            old = current_version(world)
            new, relabel = next_version(old)
            repack(world, "next", relabel)
            repack(world, "hangs", f"{relabel} && {HANG_AT_START}")
            world.run("ssh-keygen -q -N '' -f signer && ssh-keygen -q -N '' -f stranger")
            world.run("cp -rL dist first && cp -rl next unsigned && cp -rl next foreign")
            for directory, key in [("first", "signer"), ("next", "signer"), ("hangs", "signer"), ("foreign", "stranger")]:
                sign(world, directory, key)
            create = "temps cluster create root@a --domain apps.example.com --from first"
            self.assertIn("does not prove who made them", world.run(create).stderr)
            self.assertIn("the same key as earlier ones", world.run("temps nodes add root@b --from first").stderr)

            # The second laptop has only the login.
            world.run("mkdir second && cp -r .config second && rm second/.config/temps/{machines,signers}.toml")
            second = "HOME=~/second temps nodes upgrade -y"
            for package, flag in [("unsigned", "--allow-unsigned"), ("foreign", "--signer stranger.pub")]:
                result = world.run(f"{second} root@a root@b --from {package}", check=False)
                self.assertEqual((result.returncode, flag.split()[0] in result.stderr), (6, True), result.stderr)
                world.run(f"{second} root@a root@b --from {package} {flag} --dry-run")

            # The first laptop goes to sleep in an upgrade that names only the other machine.
            world.run("scp next/*.deb root@a:/var/cache/temps/new.deb")
            with world.start("temps nodes upgrade -y root@a --from next") as sleeper:
                assert sleeper.stdout is not None
                next(line for line in sleeper.stdout if "Saved a backup" in line)
                os.killpg(sleeper.pid, signal.SIGSTOP)
                try:
                    start_stalled_upload(world, "b")
                    hang = f"{second} root@b --from hangs --timeout 45s"
                    result = world.run(hang, check=False)
                    self.assertEqual((result.returncode, "another upgrade is running" in result.stderr), (6, True), result.stderr)
                    for server in world.servers.values():
                        server.run("timeout 90 flock /run/temps-setup/upgrade true")
                finally:
                    os.killpg(sleeper.pid, signal.SIGCONT)
                self.assertIn("another upgrade may have begun", sleeper.stdout.read())
            self.assertEqual(world.run("temps nodes list").stdout.count(old), 2)

            # systemd alone would wait for this server for ever, and the package's script for two minutes each time.
            result = world.run(hang, check=False, timeout=270)
            print(result.stderr)
            self.assertEqual(result.returncode, 3)
            self.assertIn("make sure that nobody upgrades a meanwhile", result.stderr)
            self.assertEqual(world.servers["b"].run("systemctl show --value -p TimeoutStartUSec -p DropInPaths temps").stdout.split(), ["infinity"])

            # A new key binds the first laptop too.
            self.assertIn(f"All nodes run Temps {new}", world.run(f"{second} root@a admin@a root@b --from foreign --signer stranger.pub").stdout)
            self.assertIn("earlier ones were signed with", world.run("temps nodes upgrade --from next", check=False).stderr)
            self.assertIn("already run", world.run("temps nodes upgrade --from foreign").stdout)
            # The laptop knows the key even if no node is left to ask.
            world.add_server("c")
            self.assertIn("--allow-unsigned", world.run("temps cluster create root@c --domain example.com --dry-run", check=False).stderr)

    @contextmanager
    def visitors(self, world: World, request: str, servers: str = "a b c") -> Iterator[Counter[str]]:
        """Sends requests to each server while the block runs, and allows no failure."""
        curl = f"curl -s -m 30 -o /dev/null -w '%{{http_code}}\\n' --connect-to ::$name: {request}"
        loop = f"while [ ! -e stop ] && [ $SECONDS -lt 1800 ]; do {curl}; sleep 0.15; done"
        statuses = Counter[str]()
        with world.start(f"for name in {servers}; do {loop} >>statuses & done; wait"):
            try:
                yield statuses
            finally:
                (world.home / "stop").touch()
        statuses.update((world.home / "statuses").read_text().split())
        print(f"responses by status: {dict(statuses)}")
        self.assertLessEqual(set(statuses), {"200", "201"})
        self.assertGreater(statuses.total(), 50)

    def check_version(self, world: World, version: str) -> None:
        self.assertEqual(world.run("temps nodes list").stdout.count(version), 3)
        for server in world.servers.values():
            self.assertIn(version, server.run("/proc/$(cat /var/lib/temps/edge.pid)/exe --version").stdout)
            self.assertEqual(server.run("dpkg --audit; dpkg-query -W -f '${Version}' temps").stdout, version)


def current_version(world: World) -> str:
    return world.run("temps --version").stdout.split()[1]


def next_version(old: str) -> tuple[str, str]:
    """Returns a newer version, and the change for `repack` that gives it to a package."""
    new = old[:-1] + "9"
    # This needs a debug program. An optimised one also has its version split over instructions.
    return new, f"LC_ALL=C sed -i 's/{old.replace('.', '[.]')}/{new}/g' files/usr/bin/temps files/DEBIAN/control"


def start_stalled_upload(world: World, name: str) -> None:
    """Leaves an upload behind as a laptop does that has vanished in the middle of it."""
    steps = CHECKOUT / "crates/cli/src/commands/nodes/servers/remote"
    script = f"cat {steps}/{{common,install}}.sh; echo '{{ run_step receive_package 0; exit; }}'; sleep infinity"
    world.start(f"({script}) | ssh root@{name} bash -s")
    wait_until("the upload begins", lambda: world.servers[name].run("ls /var/cache/temps/upload", check=False).stdout, 60)


def sign(world: World, directory: str, key: str) -> None:
    world.run(f"ssh-keygen -Y sign -n temps-release -f {key} {directory}/SHA256SUMS")


def repack(world: World, directory: str, change: str) -> None:
    world.run(
        f"""set -e; mkdir {directory}; cd {directory}; dpkg-deb --raw-extract ../dist/*.deb files
        {change}
        touch files/usr/bin/temps; dpkg-deb -Zzstd -z1 --build files .; rm -r files; sha256sum *.deb >SHA256SUMS"""
    )


def interrupt_after_installation(world: World, command: str, version: str) -> None:
    with world.start(command) as process:
        wait_until("the package is unpacked", lambda: version in world.servers["a"].run("temps --version").stdout, 180)
        os.killpg(process.pid, signal.SIGINT)
