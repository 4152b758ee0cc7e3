"""A laptop, rented servers without Temps and Docker, and the services that they need. See ../README.md."""

import shutil
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import Self

from . import artifacts, host
from .artifacts import packages, released_packages, released_program
from .host import wait_until
from .laptop import Laptop
from .server import Server
from .services import ACCESS_KEY, BUCKET, REGION, S3_HOST, SECRET_KEY, Services

__all__ = ["Server", "World", "packages", "released_packages", "released_program", "wait_until"]


class World:
    def __init__(self, *names: str) -> None:
        self.servers: dict[str, Server] = {}
        self._names = names
        self._cleanup = ExitStack()
        self._has_bucket = False

    def __enter__(self) -> Self:
        self._directory = Path(self._cleanup.enter_context(tempfile.TemporaryDirectory(prefix="")))
        try:
            self._laptop = Laptop(self._directory, self._cleanup)
            self.home = self._laptop.home
            self._fill_home()
            self._services = Services(self._directory / "services", self._laptop)
            for name in self._names:
                self.add_server(name)
        except BaseException:
            self.__exit__(*sys.exc_info())
            raise
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        with self._cleanup:
            if isinstance(error, Exception):
                self._print_logs()

    def add_server(self, name: str) -> Server:
        server = self.servers[name] = Server(name, 11 + len(self.servers), self._directory)
        server.boot(self._laptop, self._cleanup)
        self._services.publish(list(self.servers.values()))
        return server

    def run(self, command: str, check: bool = True, timeout: float = 600) -> subprocess.CompletedProcess[str]:
        """Runs a shell command on the laptop, in `home`."""
        return self._laptop.run(command, check, timeout)

    def start(self, command: str) -> subprocess.Popen[str]:
        """Starts a shell command on the laptop, as `Laptop.start` does."""
        return self._laptop.start(command)

    def bucket_flags(self) -> str:
        """Starts the S3 store, saves its key in `home`, and returns the flags for `temps cluster create`."""
        if not self._has_bucket:
            self._services.start_bucket()
            (self.home / "access-key.txt").write_text(f"{ACCESS_KEY}\n")
            (self.home / "secret-key.txt").write_text(f"{SECRET_KEY}\n")
            self._has_bucket = True
        return (
            f"--backups s3://{BUCKET}/temps --s3-endpoint https://{S3_HOST} --region {REGION}"
            f" --access-key {ACCESS_KEY} --secret-key-file {self.home}/secret-key.txt"
        )

    def provide_images(self) -> None:
        """Loads the stand-ins for Debian's and restic's images on each server that has Docker by now."""
        servers = [server for server in self.servers.values() if server.run("command -v docker", check=False).stdout]
        debian, command = self._debian_image()
        restic = artifacts.restic_image()

        def load(server: Server) -> None:
            server.feed(debian, command)
            server.feed(restic, "docker import - restic/restic:0.18.1")

        with ThreadPoolExecutor() as pool:
            list(pool.map(load, servers))

    def _debian_image(self) -> tuple[Path, str]:
        """Returns the archive of the stand-in for Debian's image, and the command that loads it."""
        return artifacts.debian_image(), "docker load && docker tag temps-test-debian:13 debian:13-slim"

    def _fill_home(self) -> None:
        (self.home / "dist").symlink_to(packages())
        examples = host.CHECKOUT / "examples"
        shutil.copytree(examples / "shop", self.home / "shop")
        (self.home / "hello").mkdir()
        for path in [examples / "hello/Dockerfile", examples / "hello/temps.toml", host.PROGRAMS / "hello"]:
            shutil.copy(path, self.home / "hello")

    def _print_logs(self) -> None:
        for log in sorted(self._directory.glob("services/*.log")):
            print(f"\n=== {log.name}", *log.read_text(errors="replace").splitlines()[-5:], sep="\n")
        for server in self.servers.values():
            print(f"\n=== journal of {server.name}\n{server.journal()}")
