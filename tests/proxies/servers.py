"""Starts each application three times: in a cluster of two nodes, behind nginx, and behind Caddy."""

import asyncio
import contextlib
import os
import shutil
import signal
import subprocess
import tomllib
from collections.abc import Iterator
from pathlib import Path

from client import Route
from cluster import PORTS, Cluster, Command, Node, until
from project import SingleNode

APPLICATIONS = {
    "gunicorn": "gunicorn --bind 127.0.0.1:$PORT echo:wsgi",
    "django": "gunicorn --bind 127.0.0.1:$PORT site_django",
    "uvicorn": "uvicorn --port $PORT --lifespan off echo:asgi",
    "node": "node echo.js",
    "puma": "puma --bind tcp://127.0.0.1:$PORT",
    "php": "apache2 -D FOREGROUND -f $SITE/apache.conf",
}

# Both have only what they need to run here. `proxy_params` comes with Debian's nginx.
NGINX = """daemon off; pid nginx.pid; error_log stderr; events {{}}
http {{ access_log off; client_body_temp_path {root}/nginx-body; proxy_temp_path {root}/nginx-proxy; {sites} }}"""
NGINX_SITE = """server {{
    listen 127.0.0.1:{0.http_port}; listen 127.0.0.1:{0.https_port} ssl http2; server_name {0.host};
    ssl_certificate {0.certificate}; ssl_certificate_key {key};
    location / {{ proxy_pass http://127.0.0.1:{0.application_port}; include /etc/nginx/proxy_params; }}
}}"""
CADDY = "{{\nadmin off\nauto_https off\n}}\n{sites}"
CADDY_SITE = """http://{0.host}:{0.http_port} {{\nbind 127.0.0.1\nreverse_proxy 127.0.0.1:{0.application_port}\n}}
https://{0.host}:{0.https_port} {{\nbind 127.0.0.1\ntls {0.certificate} {key}\nreverse_proxy 127.0.0.1:{0.application_port}\n}}"""


class TwoNodes(SingleNode):
    def add_node(self, *arguments: str) -> Node:
        node = Node(self.program, self.root, f"n{len(self.nodes) + 1}")
        # Nodes on one machine must not give their instances the same ports.
        ports = [next(PORTS) for _ in range(20)]
        config = node.directory.with_suffix(".toml")
        config.write_text(config.read_text().replace('runtime = "docker"', f'runtime = "process"\nports = "{ports[0]}-{ports[-1]}"'))
        node.start(*arguments)
        self.nodes.append(node)
        return node

    async def join(self) -> None:
        if len(self.nodes) < 2:
            await Cluster.join(self)

    def stop(self) -> None:
        super().stop()
        # Puma overwrites its environment with its title, so only its directory shows whose instance it is.
        for process in Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError):
                if any((process / "cwd").readlink().is_relative_to(node.directory) for node in self.nodes):
                    os.kill(int(process.name), signal.SIGKILL)


class Servers:
    def __init__(self, program: str, root: Path, stack: contextlib.ExitStack) -> None:
        self.root, self.stack, self.cluster = root, stack, TwoNodes(program, root, "process")
        self.certificate, self.key = root / "certificate.pem", root / "key.pem"
        self.site = root / "site"
        module = next(Path("/usr/lib/apache2/modules").glob("libphp*.so"))
        self.env = {"PATH": os.environ["PATH"], "SITE": str(self.site), "PHP_MODULE": str(module)}

    async def start(self) -> dict[str, dict[str, Route]]:
        """Returns the routes by application and proxy."""
        # The workers of Apache and nginx do not run as root.
        self.root.chmod(0o755)
        shutil.copytree(Path(__file__).parent / "apps", self.site)
        (self.site / "directory").mkdir()
        names = ",".join(f"DNS:{name}.example.com" for name in APPLICATIONS)
        request = f"openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=test -addext subjectAltName={names}"
        request += f" -addext basicConstraints=CA:FALSE -out {self.certificate} -keyout {self.key}"
        subprocess.run(request.split(), check=True, capture_output=True)
        self.stack.callback(self.cluster.stop)
        await self.cluster.start()
        nginx = await self.start_proxy("nginx", NGINX, NGINX_SITE, f"nginx -e stderr -p {self.root} -c")
        caddy = await self.start_proxy("caddy", CADDY, CADDY_SITE, "caddy run --adapter caddyfile --config")
        temps = await asyncio.gather(*map(self.deploy, APPLICATIONS))
        return {name: {"nginx": nginx[name], "caddy": caddy[name], **routes} for name, routes in zip(APPLICATIONS, temps, strict=True)}

    async def start_proxy(self, proxy: str, config: str, site: str, command: str) -> dict[str, Route]:
        ports = next(PORTS), next(PORTS)
        routes = {name: Route(f"{name}.example.com", *ports, next(PORTS), self.certificate) for name in APPLICATIONS}
        for name, route in routes.items():
            await self.spawn(f"{proxy}-{name}", APPLICATIONS[name], route.application_port)
        path = self.root / f"{proxy}.conf"
        path.write_text(config.format(root=self.root, sites="\n".join(site.format(route, key=self.key) for route in routes.values())))
        await self.spawn(proxy, f"{command} {path}", ports[0])
        return routes

    async def spawn(self, name: str, command: str, port: int) -> None:
        self.stack.enter_context(running(command, self.site, {**self.env, "PORT": str(port), "HOME": str(self.root)}, self.root / f"{name}.log"))
        _, writer = await until(f"{name} to listen", lambda: asyncio.open_connection("127.0.0.1", port))
        writer.close()

    async def deploy(self, name: str) -> dict[str, Route]:
        source, host = shutil.copytree(self.site, self.root / "sources" / name), f"{name}.example.com"
        env = "".join(f'{key} = "{value}"\n' for key, value in self.env.items())
        port_file = self.root / f"{name}.port"
        command = f"echo $PORT > {port_file} && exec {APPLICATIONS[name]}"
        settings = f'[processes.web]\ncommand = "{command}"\n[routes]\nhttps = "optional"\n[rollback]\nwatch = "1s"\n'
        (source / "temps.toml").write_text(f'[build]\nbuilder = "bundle"\n[env]\n{env}{settings}')
        await Command(self.cluster, ["deploy", name, str(source), "--yes"]).succeeds()
        await self.cluster.text("domains", "add", host, "-p", name, "--cert", str(self.certificate), "--key", str(self.key))
        [instance] = (await self.cluster.json("status", "-p", name))["environments"][0]["instances"]
        routes = {}
        for node in self.cluster.nodes:
            https = tomllib.loads(node.directory.with_suffix(".toml").read_text())["edge"]["https"]
            route = Route(host, node.edge, int(https.rpartition(":")[2]), int(port_file.read_text()), self.certificate)
            routes["temps" if node.name == instance["node"] else "temps on another node"] = route
        assert len(routes) == 2, instance
        return routes


@contextlib.contextmanager
def running(command: str, directory: Path, env: dict[str, str], log: Path) -> Iterator[None]:
    with log.open("w") as output, subprocess.Popen(command, shell=True, cwd=directory, env=env, stdout=output, stderr=output, start_new_session=True) as process:
        try:
            yield
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
