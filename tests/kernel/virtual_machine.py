"""A rented server with its own kernel. QEMU emulates it, so it needs no KVM."""

import os
import shlex
import subprocess
from contextlib import ExitStack
from pathlib import Path

from base_image import write_smaller_copy
from world import Server, World, artifacts, host
from world.laptop import GATEWAY_IP, Laptop

MEMORY_MIB = 2048
BOOT_SECONDS = 600


class VirtualMachine(Server):
    """Has one CPU and one interface, on the laptop's public network. It is reached only through SSH."""

    def run(self, command: str, check: bool = True) -> subprocess.CompletedProcess[str]:
        return self._laptop.run(self._ssh(command), check)

    def feed(self, file: Path, command: str) -> None:
        self._laptop.run(f"{self._ssh(command)} <{shlex.quote(str(file))}", timeout=1800)

    def boot(self, laptop: Laptop, cleanup: ExitStack) -> None:
        self._laptop = laptop
        self._make_disk()
        laptop.run(f"ip tuntap add public{self._number} mode tap && ip link set public{self._number} master public up")
        self._emulator = laptop.start(f"exec {shlex.join(self._emulator_command())} >{self._root}.console 2>&1")
        self.wait_for_boot()

    def wait_for_boot(self) -> None:
        def has_booted() -> bool:
            assert self._emulator.poll() is None, "QEMU has exited"
            return self.run("systemctl is-system-running --wait", check=False).stdout in ("running\n", "degraded\n")

        host.wait_until(f"{self.name} boots", has_booted, BOOT_SECONDS)

    def journal(self) -> str:
        console = self._root.with_suffix(".console").read_text(errors="replace").splitlines()[-20:]
        command = """docker ps --all --format '{{.ID}} {{.Names}} {{.Status}}' | while read -r id description; do
            echo "--- $description"; docker logs --tail 30 "$id" 2>&1; done"""
        return "\n".join([*console, super().journal(), self.run(command, check=False).stdout])

    def _make_disk(self) -> None:
        root = self._root
        root.mkdir()
        self._install(self._laptop)
        (root / "etc/hostname").write_text(f"{self.name}\n")
        (root / "etc/systemd/network/public.network").write_text(
            f"[Match]\nName=en*\n[Network]\nAddress={self.public_ip}/24\nGateway={GATEWAY_IP}\n"
        )
        host.run(["mkfs.ext4", "-q", "-E", "assume_storage_prezeroed=1", "-d", root, root.with_suffix(".disk"), "20G"])
        host.run(["umount", root / "srv/repository"])
        host.run(["rm", "-r", root])

    def _emulator_command(self) -> list[str]:
        image = Path(os.environ["SERVERS_IMAGE"])
        libraries, share = image / "emulator/usr/lib/x86_64-linux-gnu", image / "emulator/usr/share"
        return [
            *["env", f"QEMU_MODULE_DIR={libraries}/qemu"],
            *[f"{libraries}/ld-linux-x86-64.so.2", "--library-path", str(libraries)],
            *[f"{image}/emulator/usr/bin/qemu-system-x86_64", "-L", f"{share}/qemu", "-L", f"{share}/seabios"],
            *["-nodefaults", "-no-user-config", "-display", "none", "-serial", "stdio"],
            # Later models have AVX, whose emulation is slower than the code that does without it.
            *["-accel", "tcg", "-machine", "q35", "-cpu", "Westmere", "-m", str(MEMORY_MIB)],
            *["-kernel", f"{image}/kernel", "-initrd", f"{image}/initrd"],
            *["-append", "root=/dev/vda ro console=ttyS0 quiet mitigations=off"],
            *["-drive", f"file={self._root}.disk,format=raw,if=virtio,cache=unsafe"],
            *["-netdev", f"tap,id=public,ifname=public{self._number},script=no,downscript=no"],
            *["-device", "virtio-net-pci,netdev=public,romfile=", "-device", "virtio-rng-pci"],
        ]

    def _ssh(self, command: str) -> str:
        # A login takes seconds in the emulator, so the commands share a connection. A reboot may leave it unanswered.
        options = ["ControlMaster=auto", f"ControlPath={self._root}.ssh", "ControlPersist=yes", "ServerAliveInterval=20"]
        return shlex.join(["ssh", *[f"-o{option}" for option in options], f"root@{self.name}", command])


class EmulatedWorld(World):
    """A world whose only server is the virtual machine `a`."""

    def __init__(self) -> None:
        super().__init__("a")

    def add_server(self, name: str) -> Server:
        self.machine = self.servers[name] = VirtualMachine(name, 11, self._directory)
        self.machine.boot(self._laptop, self._cleanup)
        self._services.publish([self.machine])
        return self.machine

    def _debian_image(self) -> tuple[Path, str]:
        """Returns a smaller stand-in that suffices only for PostgreSQL, and the command that loads it."""
        debian = self._directory / "debian.tar"
        write_smaller_copy(artifacts.debian_image(), debian)
        return debian, "docker import - debian:13-slim"
