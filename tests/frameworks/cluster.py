"""Nodes on the loopback interface that share the engine in DOCKER_HOST, through which builds reach package registries."""

import asyncio
import contextlib
import hashlib
import json
import os
import re
import shutil
import signal
import socket
import ssl
import subprocess
import time
from pathlib import Path

from images import exists, output

CONFIG = """\
name = "{name}"
data_dir = "{directory}"
listen = "127.0.0.1:{api}"
runtime = "docker"
domain = "localhost"

[edge]
http = "127.0.0.1:{edge}"
https = "127.0.0.1:{https}"
peer = "127.0.0.1:{peer}"
workers = 1

[docker]
socket = "{engine}"
"""


class Failed(Exception):
    """The test cannot go on."""


async def until(what, condition, timeout=90):
    """Polls an asynchronous condition, and returns its first true result."""
    deadline = time.monotonic() + timeout
    while time.monotonic() < deadline:
        with contextlib.suppress(Failed, OSError):
            if result := await condition():
                return result
        await asyncio.sleep(0.25)
    raise Failed(f"timeout waiting for {what}")


def free_ports():
    """Ports below the ephemeral range, so that no outgoing connection takes one while its server restarts."""
    for port in range(12000 + os.getpid() % 500 * 16, 30000):
        with contextlib.suppress(OSError):
            socket.create_server(("127.0.0.1", port)).close()
            yield port


PORTS = free_ports()


class Node:
    def __init__(self, program, root, name):
        self.program, self.name, self.directory, self.server = program, name, root / name, None
        self.api, self.edge, https, peer = (next(PORTS) for _ in range(4))
        self.directory.mkdir()
        # Nodes that run local processes need no engine.
        engine = os.environ.get("DOCKER_HOST", "/nonexistent").removeprefix("unix://")
        settings = CONFIG.format(name=name, directory=self.directory, api=self.api, edge=self.edge, https=https, peer=peer, engine=engine)
        self.directory.with_suffix(".toml").write_text(settings)

    def start(self, *arguments):
        with open(self.directory.with_suffix(".log"), "a") as log:
            command = [self.program, "server", "--config", self.directory.with_suffix(".toml"), *arguments]
            self.server = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True)

    def kill(self):
        """Kills the server. Its edge and containers keep running."""
        self.server.kill()
        self.server.wait()

    def kill_edge(self):
        with contextlib.suppress(OSError, ValueError):
            pid = int((self.directory / "edge.pid").read_text())
            if str(self.directory) in Path(f"/proc/{pid}/cmdline").read_text():
                os.kill(pid, signal.SIGKILL)

    async def serves(self, project):
        reader, writer = await asyncio.open_connection("127.0.0.1", self.edge)
        with contextlib.closing(writer):
            writer.write(f"GET / HTTP/1.1\r\nHost: {project}.localhost\r\nConnection: close\r\n\r\n".encode())
            return (await reader.read()).startswith(b"HTTP/1.1 200")


class Command:
    """A running `temps` command whose output lines are recorded with their times."""

    def __init__(self, cluster, arguments):
        self.arguments, self.lines, self.changed = arguments, [], asyncio.Event()
        self.task = asyncio.create_task(self.run(cluster))
        self.task.add_done_callback(lambda _: self.changed.set())

    async def run(self, cluster):
        process = await cluster.spawn(self.arguments, subprocess.STDOUT)
        try:
            cluster.log(f"$ temps {' '.join(self.arguments)}")
            async for line in process.stdout:
                self.lines.append((time.monotonic(), line.decode().rstrip()))
                cluster.log(self.lines[-1][1])
                self.changed.set()
            return await process.wait()
        finally:
            if process.returncode is None:
                process.kill()

    def times(self, text):
        return [at for at, line in self.lines if text in line]

    async def prints(self, text):
        """Waits until the command prints this text or exits."""
        while not self.times(text) and not self.task.done():
            self.changed.clear()
            await self.changed.wait()

    async def succeeds(self):
        if await self.task:
            raise Failed(f"temps {' '.join(self.arguments)}:\n" + "\n".join(line for _, line in self.lines[-40:]))

    def verdict(self):
        return next((line[line.index("Deployment complete") :] for _, line in self.lines if "Deployment complete" in line), "no verdict")

    def change(self):
        """From the first request for the new release until the last old instance is gone."""
        return self.times("Traffic shifting")[0], self.times("Old container removed")[-1]


class Cluster:
    def __init__(self, program, root):
        self.program, self.root, self.nodes, self.token, self.id = program, root, [], "", None

    async def start(self):
        first = self.add_node("--bootstrap")

        async def leads():
            self.token = (first.directory / "admin-token").read_text().strip()
            return await self.leader()

        await until("the first node to lead", leads)
        # Everything that the cluster creates in the engine is labelled with the start of its authority's fingerprint.
        self.id = hashlib.sha256(ssl.PEM_cert_to_DER_cert((first.directory / "identity/ca.pem").read_text())).hexdigest()[:12]
        for _ in range(2):
            await self.join()

    def add_node(self, *arguments):
        self.nodes.append(Node(self.program, self.root, f"n{len(self.nodes) + 1}"))
        self.nodes[-1].start(*arguments)
        return self.nodes[-1]

    async def join(self):
        token = (await self.json("cluster", "token"))["token"]
        node = self.add_node("--join", f"127.0.0.1:{self.nodes[0].api}", "--token", token)
        await until(f"{node.name} to join", self.all_up)
        return node

    async def all_up(self):
        return sum(node["status"] == "up" for node in (await self.json("cluster", "status"))["nodes"]) == len(self.nodes)

    async def leader(self):
        names = [node["name"] for node in (await self.json("cluster", "status"))["nodes"] if node.get("leader")]
        return next((node for node in self.nodes if node.name in names), None)

    async def replace_leader(self, leader):
        """Kills the leader's server, and restarts it once another node leads."""

        async def elected():
            return await self.leader() not in (None, leader)

        leader.kill()
        await until("another leader", elected)
        leader.start()

    def log(self, line):
        with open(self.root / "commands.log", "a") as log:
            print(line, file=log)

    def spawn(self, arguments, stderr):
        endpoints = ",".join(f"127.0.0.1:{node.api}" for node in self.nodes)
        env = {"PATH": os.environ["PATH"], "HOME": str(self.root), "TEMPS_ENDPOINTS": endpoints, "TEMPS_TOKEN": self.token}
        return asyncio.create_subprocess_exec(self.program, *arguments, env=env, cwd=self.root, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=stderr)

    async def text(self, *arguments):
        process = await self.spawn(arguments, subprocess.PIPE)
        stdout, stderr = await process.communicate()
        if process.returncode:
            raise Failed(f"temps {' '.join(arguments)}: {stderr.decode()[-1500:]}")
        return stdout.decode()

    async def json(self, *arguments):
        return json.loads(await self.text(*arguments, "--json"))

    async def check_base_images(self, project, source):
        """Fails unless the engine has every base image of the generated Dockerfile, as a build would pull a missing one."""
        plan = await self.text("deploy", project, str(source), "--dry-run")
        stages = re.findall(r"FROM \S+ AS (\S+)", plan)
        names = [name for name in re.findall(r"FROM (\S+)", plan) if name not in [*stages, "scratch"]]
        if not names or "syntax=" in plan or not all(map(exists, names)):
            raise Failed(f"the build would pull from a container registry; add a stand-in to images.py:\n{plan}")

    def stop(self):
        for node in self.nodes:
            node.kill()
            node.kill_edge()
        if not self.id:
            return
        label = f"label=dev.temps.cluster={self.id}"
        for listing, removal in [
            (["ps", "--all"], ["rm", "--force", "--volumes"]),
            (["network", "ls"], ["network", "rm"]),
            (["images"], ["rmi", "--force"]),
        ]:
            if found := set(output("docker", *listing, "--quiet", "--filter", label).split()):
                subprocess.run(["docker", *removal, *found], capture_output=True, check=False)
        for secrets in Path("/dev/shm").glob(f"temps-{self.id}-*"):
            shutil.rmtree(secrets, ignore_errors=True)
