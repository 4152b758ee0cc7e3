"""A rented server: the system of tests/servers/image, in memory, on a public and a private network."""

import os
import subprocess
from contextlib import ExitStack
from pathlib import Path

from . import host
from .laptop import GATEWAY_IP, Laptop


class Server:
    def __init__(self, name: str, number: int, directory: Path) -> None:
        self.name = name
        self.public_ip = f"203.0.113.{number}"
        self.private_ip = f"10.0.0.{number}"
        self._number = number
        self._root = directory / f"server-{name}"
        self._cgroup = Path(os.environ["SERVERS_CGROUP"]) / f"{directory.name}-{name}"
        self._init = ""

    def run(self, command: str, check: bool = True) -> subprocess.CompletedProcess[str]:
        """Runs a shell command as root, without SSH."""
        return host.run(self._enter(command), check)

    def boot(self, laptop: Laptop, cleanup: ExitStack) -> None:
        self._root.mkdir()
        host.run(["mount", "-t", "tmpfs", "-o", "size=40g,mode=755", "tmpfs", self._root])
        cleanup.callback(host.run, ["umount", "--lazy", self._root])
        self._install(laptop)
        command: host.Command = [host.CHECKOUT / "tests/servers/boot-system", self._root, self.name, self._cgroup]
        parent = subprocess.Popen(command, start_new_session=True)
        cleanup.callback(host.kill_group, parent)

        def has_init() -> str:
            self._init = host.run(["pgrep", "-P", str(parent.pid), "-x", "systemd"], check=False).stdout.strip()
            return self._init

        host.wait_until(f"systemd starts on {self.name}", has_init, 60)
        for switch, interface, address in [("public", "eth0", self.public_ip), ("private", "eth1", self.private_ip)]:
            peer = f"peer name {interface} netns {self._init}"
            laptop.run(f"ip link add {switch}{self._number} master {switch} up type veth {peer}")
            self.run(f"ip address add {address}/24 dev {interface} && ip link set {interface} up")
        self.run(f"ip route add default via {GATEWAY_IP}")
        host.wait_until(
            f"all services of {self.name} run",
            lambda: self.run("systemctl is-system-running --wait", check=False).returncode == 0,
            120,
        )

    def feed(self, file: Path, command: str) -> None:
        """Runs a shell command with a file of this machine as its input."""
        host.run(["sh", "-c", 'exec "$@" <"$0"', file, *self._enter(command)])

    def journal(self) -> str:
        command = """systemctl --failed --no-legend
            journalctl --quiet --no-hostname --lines 15 --priority warning
            journalctl --quiet --no-hostname --lines 40 --unit 'temps*'"""
        return self.run(command, check=False).stdout

    def _install(self, laptop: Laptop) -> None:
        image, root = Path(os.environ["SERVERS_IMAGE"]), self._root
        host.run(["tar", "-C", root, "--numeric-owner", "-xf", image / "root.tar"])
        host.run(["mount", "--bind", "-o", "ro", image / "repository", root / "srv/repository"])
        (root / "etc/hosts").write_text(f"127.0.0.1 localhost\n127.0.1.1 {self.name}\n")
        (root / "etc/resolv.conf").unlink(missing_ok=True)
        (root / "etc/resolv.conf").write_text(f"nameserver {GATEWAY_IP}\n")
        for path in ["usr/local/share/ca-certificates/world.crt", "etc/ssl/certs/ca-certificates.crt"]:
            host.append(root / path, laptop.trusted_roots.read_text())
        for home in ["root", "home/admin", "home/careful"]:
            (root / home / ".ssh").mkdir(exist_ok=True)
            (root / home / ".ssh/authorized_keys").write_text(laptop.public_key)
        key = host.generate_ssh_key(root / "etc/ssh/ssh_host_ed25519_key")
        laptop.add_known_host(self.name, self.public_ip, self.private_ip, key)

    def _enter(self, command: str) -> host.Command:
        enter = ["nsenter", f"--target={self._init}", "--mount", "--pid", "--uts", "--ipc", "--net", "--cgroup"]
        variables = [f"PATH={host.SYSTEM_PATH}", "HOME=/root", "LANG=C.UTF-8"]
        return [*enter, "env", "-i", *variables, "bash", "-c", command]
