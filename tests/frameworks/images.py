"""Stand-ins for the base images that generated Dockerfiles name, so that no build needs a container registry.

They are unpacked from this machine's apt sources and conda-forge, and are small because Temps stores and copies every image.
"""

import contextlib
import fcntl
import hashlib
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

# Stand-ins stay cached under this repository. They carry the official names only during a run.
CACHE = "temps-frameworks-test"
LABEL = "dev.temps.test.stand-in"
CERTIFICATES = "/etc/ssl/certs/ca-certificates.crt"
SHELL = ["dash", "coreutils", "findutils", "grep", "sed"]
NGINX = """\
pid /tmp/nginx.pid;
error_log stderr;
events {}
http {
    include /etc/nginx/mime.types;
    default_type application/octet-stream;
    access_log off;
    include /etc/nginx/conf.d/*.conf;
}
"""


def output(*command, **options):
    done = subprocess.run(command, capture_output=True, text=True, check=False, **options)
    if done.returncode:
        raise RuntimeError(f"{' '.join(map(str, command))} failed:\n{done.stdout[-1000:]}{done.stderr[-2000:]}")
    return done.stdout.strip()


def exists(name):
    return subprocess.run(["docker", "image", "inspect", name], capture_output=True, check=False).returncode == 0


def is_stand_in(name):
    return exists(name) and LABEL in output("docker", "image", "inspect", "--format", "{{.Config.Labels}}", name)


def unpack(root, packages, user):
    """Unpacks Debian packages and their dependencies without running their scripts."""
    with tempfile.TemporaryDirectory() as downloads:
        options = ["-o", "Dir::State::status=/dev/null", "-o", f"Dir::Cache={downloads}", "-o", "Debug::NoLocking=1"]
        Path(downloads, "archives/partial").mkdir(parents=True)
        output("apt-get", *options, "install", "-y", "--download-only", "--no-install-recommends", *packages)
        for directory in ["bin", "sbin", "lib", "lib64"]:
            (root / "usr" / directory).mkdir(parents=True)
            (root / directory).symlink_to(f"usr/{directory}")
        for package in Path(downloads, "archives").glob("*.deb"):
            output("sh", "-c", 'dpkg-deb --fsys-tarfile "$1" | tar -x --keep-directory-symlink -C "$2"', "-", package, root)
    remove(root, "usr/share/doc", "usr/share/info", "usr/share/locale", "usr/share/man", "usr/lib/*/gconv", "usr/lib/*/perl*")
    name, uid = user
    for directory in ["etc/ssl/certs", "root", "tmp", f"home/{name}"]:
        (root / directory).mkdir(parents=True, exist_ok=True)
    (root / "tmp").chmod(0o1777)
    os.chown(root / "home" / name, uid, uid)
    (root / "etc/passwd").write_text(f"root:x:0:0::/root:/bin/sh\n{name}:x:{uid}:{uid}::/home/{name}:/bin/sh\n")
    (root / "etc/group").write_text(f"root:x:0:\n{name}:x:{uid}:\n")


def remove(root, *patterns):
    for pattern in patterns:
        for path in root.glob(pattern):
            shutil.rmtree(path) if path.is_dir() and not path.is_symlink() else path.unlink()


def node(root):
    unpack(root, SHELL, ("node", 1000))
    output("micromamba", "create", "-y", "--always-copy", "-p", root / "usr/local", "-c", "conda-forge", "nodejs=26")
    remove(root / "usr/local", "include", "share", "conda-meta", "lib/*.a", "lib/lib*san.so*", "lib/node_modules/npm/docs")
    shutil.copy(CERTIFICATES, root / CERTIFICATES[1:])
    # npm's script names the interpreter by the path of the directory in which it was installed.
    for script in (root / "usr/local/lib/node_modules/npm/bin").glob("*.js"):
        script.write_text(script.read_text().replace(str(root), ""))
    return [
        f"ENV NODE_EXTRA_CA_CERTS={CERTIFICATES}",
        f"ENV NPM_CONFIG_REGISTRY={npm_registry(root)}",
        "ENV NPM_CONFIG_AUDIT=false NPM_CONFIG_FUND=false NPM_CONFIG_UPDATE_NOTIFIER=false NEXT_TELEMETRY_DISABLED=1",
    ]


def npm_registry(root):
    """The registry in this user's npm configuration, read by the npm that was just installed."""
    programs = root / "usr/local/bin"
    return output(programs / "node", programs / "npm", "config", "get", "registry")


def nginx(root):
    unpack(root, ["busybox-static", "nginx"], ("nginx", 101))
    for applet in output(root / "bin/busybox", "--list").split():
        with contextlib.suppress(FileExistsError):
            (root / "bin" / applet).symlink_to("busybox")
    (root / "etc/nginx/nginx.conf").write_text(NGINX)
    for directory in ["var/lib/nginx", "var/log/nginx", "etc/nginx/conf.d", "usr/share/nginx/html"]:
        os.chown(root / directory, 101, 101)
    return ["USER 101", "STOPSIGNAL SIGQUIT", 'CMD ["nginx", "-g", "daemon off;"]']


def python(root):
    unpack(root, [*SHELL, "passwd", "python3-venv"], ("nobody", 65534))
    # As in Debian, useradd gives each user a group of the same name.
    (root / "etc/login.defs").write_text("USERGROUPS_ENAB yes\nUID_MAX 60000\n")
    (root / "usr/bin/python").symlink_to("python3")
    output("chroot", root, "python", "-m", "compileall", "-q", "-x", "/test", "/usr/lib/python3.11")
    shutil.copy(CERTIFICATES, root / CERTIFICATES[1:])
    configured = subprocess.run([sys.executable, "-m", "pip", "config", "get", "global.index-url"], capture_output=True, text=True, check=False)
    index = os.environ.get("PIP_INDEX_URL") or configured.stdout.strip()
    return [f"ENV PIP_CERT={CERTIFICATES}", *([f"ENV PIP_INDEX_URL={index}"] if index else [])]


# What fills each image and returns its settings, and the official names that it stands in for.
IMAGES = {
    "node": (node, ["node:26", "node:26-slim"]),
    "nginx": (nginx, ["nginxinc/nginx-unprivileged:stable-alpine"]),
    "python": (python, ["python:3.11", "python:3.11-slim"]),
}


def build(kind):
    """Returns the name of the cached stand-in, and builds it if this file or the machine's certificates have changed."""
    with open(Path(tempfile.gettempdir(), f"{CACHE}-{kind}.lock"), "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        return build_if_missing(kind)


def build_if_missing(kind):
    digest = hashlib.sha256(Path(__file__).read_bytes() + Path(CERTIFICATES).read_bytes()).hexdigest()[:12]
    name = f"{CACHE}:{kind}-{digest}"
    if exists(name):
        return name
    print(f"building the stand-in for {IMAGES[kind][1][0]}", flush=True)
    for outdated in output("docker", "images", "--format", "{{.Repository}}:{{.Tag}}", f"{CACHE}:{kind}-*").split():
        output("docker", "rmi", "--force", outdated)
    with tempfile.TemporaryDirectory() as directory:
        root, context = Path(directory, "root"), Path(directory, "context")
        context.mkdir()
        settings = [f"LABEL {LABEL}=true", "ENV PATH=/usr/local/bin:/usr/sbin:/usr/bin", *IMAGES[kind][0](root)]
        output("tar", "-C", root, "-cf", context / "root.tar", ".")
        (context / "Dockerfile").write_text("\n".join(["FROM scratch", "ADD root.tar /", *settings]))
        output("docker", "build", "--tag", name, context, env={**os.environ, "DOCKER_BUILDKIT": "0"})
    return name


@contextlib.contextmanager
def provided(kinds):
    """Gives the official names to stand-ins until the block ends. An image that the engine already has is used as it is."""
    names = [(kind, name) for kind in kinds for name in IMAGES[kind][1]]
    with open(Path(tempfile.gettempdir(), f"{CACHE}.lock"), "w") as lock:
        # A second run would lose the names when the first one ends.
        fcntl.flock(lock, fcntl.LOCK_EX)
        try:
            for kind, name in names:
                if exists(name) and not is_stand_in(name):
                    print(f"using this engine's {name}", flush=True)
                else:
                    output("docker", "tag", build(kind), name)
            yield
        finally:
            for _, name in names:
                if is_stand_in(name):
                    output("docker", "rmi", "--force", name)


if __name__ == "__main__":
    for each in IMAGES:
        build(each)
