"""`temps cluster create` and `temps nodes add`."""

import json
import os
import re
import signal
import unittest

from world import World, wait_until
from world.host import CHECKOUT

README = (CHECKOUT / "README.md").read_text()
CREATE, DEPLOY = re.findall(r"(?m)^\$ (temps cluster create .*)\n\$ (temps deploy .*)$", README)[0]
PAGE = "https://shop.apps.example.com/"
SNAPSHOT = "dpkg -l; ufw status; find /etc /var/lib /var/cache -name '*temps*'"
VIRTUAL_IP = "203.0.113.100"
# What cloud-init puts before root's key.
FORCED_COMMAND = 'command="echo Please login as the user admin.;echo;exit 142"'
# Like a provider's firewall, it applies before the server's own, and only to the outside.
OUTER_FIREWALL = "PREROUTING -t raw -i eth0 -p tcp -m multiport --dports 80,443 -j DROP"


class Create(unittest.TestCase):
    def test_two_commands_lead_to_https(self) -> None:
        with World("a", "b", "c") as world:
            a, _, c = world.servers.values()
            output = world.run(f"{CREATE} 2>&1").stdout
            print(output)
            for text in ["Setup code:", "https://a:7400/", f"*.apps.example.com  A     {c.public_ip}", "ok       ports"]:
                self.assertIn(text, output)
            self.check_cluster(world)

            other = world.run(CREATE.replace("apps.", "other."), check=False)
            self.assertEqual((other.returncode, other.stderr.count("never overwrites")), (6, 3), other.stderr)

            world.run("temps cluster domain other.example.com")
            self.assertIn("*.other.example.com", world.run(CREATE.replace("apps.", "other.")).stdout)

            # A fourth machine has the host name of the first, and a setting of its own.
            a.run("""sed -i '/^\\[edge]/a trusted = ["192.0.2.0/24"]' /etc/temps/server.toml""")
            a.run("echo ALLOW_PORTS=25 >>/etc/temps/firewall.conf")
            d = world.add_server("d")
            d.run("hostname a && mkdir /etc/temps && echo \"labels.disk = 'ssd'\" >/etc/temps/server.toml")
            d.run("ip link set eth0 mtu 1400")
            for _repetition in range(2):
                world.run("temps nodes add admin@d")
            self.assertRegex(world.run("temps nodes list").stdout, rf"a-2 +up .*disk=ssd +{d.private_ip}:7400")
            d.run("grep 192.0.2.0/24 /etc/temps/server.toml && grep -x ALLOW_PORTS=25 /etc/temps/firewall.conf")
            self.assertIn('driver.mtu": "1400"', d.run("docker network inspect bridge").stdout)
            wait_for_page(world, d.public_ip)
            world.run("temps nodes drain a-2 && temps nodes rm a-2 -y")
            wait_until("the server of d stops", lambda: d.run("systemctl is-failed temps", check=False).returncode == 0, 60)
            self.assertIn("move /var/lib/temps away", world.run("temps nodes add admin@d", check=False).stderr)
            self.assertNotIn("admin@d", world.run("temps nodes upgrade --dry-run").stderr)

    def test_each_step_can_be_interrupted(self) -> None:
        with World("a", "b", "c") as world:
            bucket = f"{world.bucket_flags()} --key-file recovery.key"
            command = f"{CREATE} {bucket} --address {VIRTUAL_IP} --virtual"
            steps: list[str] = []
            while "Checking the cluster" not in steps:
                steps.append(self.interrupt_at_new_step(world, command, steps))
                print("interrupted at:", steps[-1])
            result = json.loads(world.run(command.replace("root@a root@b", "root@b root@a") + " --json").stdout)
            self.assertEqual(result["dns"], [{"name": "*.apps.example.com", "type": "A", "value": VIRTUAL_IP}])
            self.check_cluster(world)
            wait_for_page(world, VIRTUAL_IP)

            back_up_everything(world)
            for server in world.servers.values():
                server.run("ip link set eth0 down && ip link set eth1 down && systemctl --no-block stop 'temps*'")
            for name in "de":
                world.add_server(name)
            mistake = world.run(f"temps cluster create root@d --domain apps.example.com {bucket}", check=False)
            self.assertIn("bring that cluster back with --recover", mistake.stderr)
            mistake = world.run(f"temps cluster create root@d --domain apps.example.com {world.bucket_flags()}", check=False)
            self.assertIn("has the backups of a cluster", mistake.stderr)
            print(world.run(f"temps cluster create root@d root@e --recover {bucket} 2>&1").stdout)
            wait_for_page(world, VIRTUAL_IP)
            self.assertEqual([node["name"] for node in json.loads(world.run("temps nodes list --json").stdout)["nodes"]], ["d", "e"])

    def test_all_problems_are_reported_before_any_change(self) -> None:
        with World("a", "b", "c") as world:
            a, b, c = world.servers.values()
            plan = world.run(f"{CREATE} --dry-run").stdout
            self.assertRegex(plan, rf"root@b +b +{b.private_ip} .* open ports in ufw, install Docker, install Temps .*, join")
            bucket = "--backups s3://shop/temps --s3-endpoint https://127.0.0.1:9/shop --access-key ID --secret-key-file -"
            notes = world.run(f"echo secret | {CREATE} {bucket} --dry-run").stderr
            self.assertIn("the files are in s3://shop/shop/temps", notes)
            self.assertIn("A dry run does not test --backups", notes)
            b.run("ip link set eth1 down")
            self.assertIn(b.public_ip, world.run(f"{CREATE} --dry-run").stdout)

            a.run("echo 'echo Welcome' >/root/.bashrc && /usr/sbin/sshd -p 443 -o PidFile=none </dev/null >/dev/null 2>&1")
            b.run("ufw disable && iptables -A INPUT -p tcp --dport 7401 -j DROP && mount -t tmpfs -o size=1g tmpfs /var/cache")
            b.run("""printf '#!/bin/sh\\n[ "$1" != --print-architecture ] || exec echo arm64\\nexec /usr/bin/dpkg "$@"' >/usr/local/bin/dpkg""")
            b.run("chmod +x /usr/local/bin/dpkg")
            c.run(f"sed -i 's/^/{FORCED_COMMAND} /' /root/.ssh/authorized_keys && sed -i 's/^/command=\"echo Bye\" /' ~admin/.ssh/authorized_keys")
            world.run("mkdir damaged && cp dist/SHA256SUMS damaged && echo x >damaged/$(basename dist/*.deb)")
            before = [server.run(SNAPSHOT).stdout for server in world.servers.values()]
            self.assertNotIn("temps", "".join(before).lower())
            machines = "root@a admin@a root@b root@c admin@c careful@c nobody@c --network 203.0.113.0/24"
            result = world.run(f"temps cluster create {machines} --domain apps.example.com --from damaged --backups s3://x", check=False)
            print(result.stderr)
            self.assertEqual(result.returncode, 6)
            for problem in [
                "root@a: sshd uses port 443",
                "admin@a: this is the same machine as root@a",
                f"root@a: it cannot reach {b.public_ip}:7401;",
                "root@b: its disk has",
                "for arm64; build it with `scripts/package --arch arm64`",
                "root@c: a command has failed (exit code 142); it printed: Please login as the user admin.",
                "admin@c: this login does not run commands; log in as another user; it printed: Bye",
                "careful@c: sudo needs a password",
                "Permission denied",
                ".deb is damaged",
                "needs --access-key",
            ]:
                self.assertIn(problem, result.stderr)
            self.assertEqual([server.run(SNAPSHOT).stdout for server in world.servers.values()], before)

    def test_closed_web_ports_are_reported(self) -> None:
        with World("a") as world:
            a = world.servers["a"]
            a.run(f"iptables -A {OUTER_FIREWALL}")
            output = world.run(CREATE.replace(" root@b root@c", "")).stdout
            print(output)
            self.assertRegex(output, f"warning +ports +root@a: this computer cannot reach port 80 and port 443 of {a.public_ip}")
            self.assertNotRegex(output, "ok +ports")

            deploy = "temps deploy -p shop ./hello -y --until-live 2>&1"
            self.assertIn("shop.apps.example.com has no HTTPS yet", world.run(deploy).stdout)
            wait_until("the order fails", lambda: "has no certificate" in world.run("temps status --check 2>&1", check=False).stdout, 180)
            self.assertEqual(world.run("temps status --check", check=False).returncode, 9)
            a.run(f"iptables -D {OUTER_FIREWALL}")
            # Without this deployment, the next order would follow in five minutes.
            print(world.run(deploy).stdout)
            wait_for_page(world, a.public_ip)
            output = world.run(deploy).stdout
            self.assertIn(PAGE, output)
            self.assertNotIn("certificate", output)

            b = world.add_server("b")
            b.run(f"iptables -A {OUTER_FIREWALL.replace('80,443', '443')}")
            findings = json.loads(world.run("temps nodes add root@b --json").stdout)["doctor"]["findings"]
            self.assertEqual(
                [(finding["level"], finding["text"]) for finding in findings if finding["check"] == "ports"],
                [("warning", f"root@b: this computer cannot reach port 443 of {b.public_ip}")],
            )

    def interrupt_at_new_step(self, world: World, command: str, earlier_steps: list[str]) -> str:
        with world.start(command) as process:
            assert process.stdout is not None
            step = next(line.strip() for line in process.stdout if line.strip() not in earlier_steps)
            if step.startswith("error"):
                self.fail(f"{step}\n{process.stdout.read()}")
            if step.startswith("root@a: installing"):
                in_progress = "grep -qsx dpkg /proc/[0-9]*/comm || command -v temps"
                world.servers["a"].run(f"timeout 120 sh -c 'until {in_progress}; do sleep 0.05; done'")
            os.killpg(process.pid, signal.SIGKILL if len(earlier_steps) % 2 else signal.SIGINT)
            return step

    def check_cluster(self, world: World) -> None:
        table = world.run("temps nodes list").stdout
        self.assertEqual(len(table.splitlines()), 4, table)
        world.run(f"rm -r shop && cp -r hello shop && sed -i 's/^name = .*/name = \"shop\"/' shop/temps.toml && {DEPLOY}")
        for server in world.servers.values():
            self.assertRegex(table, rf"{server.name} +up .*docker .*{server.private_ip}:7400")
            wait_for_page(world, server.public_ip)
            self.assertEqual(server.run("dpkg --audit && docker info -f '{{.LiveRestoreEnabled}}'").stdout, "true\n")
            self.assertIn("deny (incoming)", world.run(f"ssh root@{server.name} ufw status verbose").stdout)
        world.run("temps doctor && temps backups save cluster.age")
        world.run("temps backups check cluster.age --key-file $(find . -name 'recovery*.key')")
        # Freeze the first server. The other two must be voters, and the login must know them.
        world.servers["a"].run("systemctl kill --kill-whom=main --signal=STOP temps")
        world.run("temps env set -p shop VERSION=v2")
        world.servers["a"].run("systemctl kill --kill-whom=main --signal=CONT temps")


def wait_for_page(world: World, address: str) -> None:
    command = f"curl -fsS -m 5 --connect-to ::{address}: {PAGE}"
    wait_until(f"{address} serves {PAGE}", lambda: "v1" in world.run(command, check=False).stdout, 120)


def back_up_everything(world: World) -> None:
    def last_backup() -> object:
        return json.loads(world.run("temps backups --json").stdout)["places"][0]["last"]

    previous = last_backup()
    world.run("temps backups run offsite")
    wait_until("the bucket has a new backup", lambda: last_backup() != previous, 60)
    wait_until("the bucket has the image", lambda: re.search("code +nothing +nothing", world.run("temps backups").stdout), 120)
