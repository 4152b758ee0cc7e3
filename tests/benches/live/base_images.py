"""Prepares the base images of one application, with its packages inside, because simulated machines have no route out.

    base_images.py next|django|go DIRECTORY

DIRECTORY is a copy of the application. Prints a JSON object: for each official name, the image of this machine's engine that
stands in for it.
"""

import contextlib
import hashlib
import json
import os
import shutil
import sys
import tempfile
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "frameworks"))
import images as stand_ins

# The images stay cached under this repository.
CACHE = "temps-bench-live"


def next_images(directory):
    base = stand_ins.build("node")
    steps = f"""\
FROM {base}
ENV NPM_CONFIG_CACHE=/opt/npm
COPY package.json /opt/app/
RUN cd /opt/app && npm install && rm -r node_modules
ENV NPM_CONFIG_OFFLINE=true
"""
    image = build("node", steps, [directory / "package.json"])
    # The lock file names exactly the packages that the image has.
    lock = stand_ins.output("docker", "run", "--rm", "--network", "none", image, "cat", "/opt/app/package-lock.json")
    (directory / "package-lock.json").write_text(lock)
    return {"node:26": image, "node:26-slim": base}


def django_images(directory):
    steps = f"""\
FROM {stand_ins.build("python")}
COPY requirements.txt /tmp/
RUN python -m venv /tmp/venv && /tmp/venv/bin/pip download --no-cache-dir -d /opt/wheels -r /tmp/requirements.txt && rm -r /tmp/*
ENV PIP_NO_INDEX=1 PIP_FIND_LINKS=/opt/wheels
"""
    return dict.fromkeys(["python:3.11", "python:3.11-slim"], build("python", steps, [directory / "requirements.txt"]))


def go_images(_directory):
    def add_root(context):
        with tempfile.TemporaryDirectory() as directory:
            root = Path(directory, "root")
            stand_ins.unpack(root, [*stand_ins.SHELL, "golang-go"], ("nobody", 65534))
            shutil.copy(stand_ins.CERTIFICATES, root / stand_ins.CERTIFICATES[1:])
            stand_ins.output("tar", "-C", root, "-cf", context / "root.tar", ".")

    return {"golang:1.19": build("go", "FROM scratch\nADD root.tar /\nENV PATH=/usr/sbin:/usr/bin GOPATH=/go\n", [], add_root)}


def build(kind, steps, files, complete_context=None):
    """Returns the name of the cached image, and builds it if its steps or files have changed."""
    digest = hashlib.sha256(steps.encode() + b"".join(file.read_bytes() for file in files)).hexdigest()[:12]
    name = f"{CACHE}:{kind}-{digest}"
    if stand_ins.exists(name):
        return name
    for outdated in stand_ins.output("docker", "images", "--format", "{{.Repository}}:{{.Tag}}", f"{CACHE}:{kind}-*").split():
        stand_ins.output("docker", "rmi", outdated)
    with tempfile.TemporaryDirectory() as context:
        for file in files:
            shutil.copy(file, context)
        if complete_context:
            complete_context(Path(context))
        Path(context, "Dockerfile").write_text(steps)
        stand_ins.output("docker", "build", "--force-rm", "--tag", name, context, env={**os.environ, "DOCKER_BUILDKIT": "0"})
    return name


if __name__ == "__main__":
    with contextlib.redirect_stdout(sys.stderr):
        names = {"next": next_images, "django": django_images, "go": go_images}[sys.argv[1]](Path(sys.argv[2]))
    print(json.dumps(names))
