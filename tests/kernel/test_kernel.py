"""The life of one server whose kernel enforces cgroup v2 and AppArmor. Its setup takes minutes, so the steps share it.

Checks that later steps do not depend on are subtests, so that one run reports all of their failures.
"""

import json
import re
import shlex
import time
import unittest
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager

from virtual_machine import EmulatedWorld
from world import wait_until

PAGE = "https://web.apps.example.com/"
# The times allow for the emulator, which is about twenty times slower than its host.
WAIT_SECONDS = 900
SETTINGS = """
[project]
name = "web"
[processes.web]
command = "/hello"
instances = 2
memory = "64M"
[health]
path = "/up"
timeout = "10s"
[rollback]
watch = "10s"
crash_limit = 1
"""
DOCKERFILE = """
FROM scratch
COPY busybox hello /
RUN ["/busybox", "sh", "-c", "/busybox mkdir /bin && /busybox --install -s /bin"]
RUN {step}
ENV {variables}
USER 65534
"""
# Together these want twice the machine's memory. The step ignores their failures.
GREEDY_STEP = "for i in $(seq 20); do dd if=/dev/zero bs=200M count=1 | sleep 600 & done; wait"
# This asks for 900 MB at once. A query that computes for a minute starves Patroni in the emulator, which then loses its lease.
GREEDY_QUERY = "select octet_length(repeat(repeat('x', 1000000), 900))"


class Kernel(unittest.TestCase):
    world: EmulatedWorld

    def test_one_server(self) -> None:
        with EmulatedWorld() as self.world:
            for step in [
                self.create_cluster,
                self.deploy_first_release,
                self.roll_out_under_load,
                self.exceed_memory_in_build,
                self.exceed_memory_in_instance,
                self.world.provide_images,
                self.create_database,
                self.exceed_memory_in_query,
                self.exceed_memory_in_database,
                self.reboot,
            ]:
                print(f"\n=== {step.__name__}")
                started = time.monotonic()
                step()
                print(f"({time.monotonic() - started:.0f} s)")

    def create_cluster(self) -> None:
        self.assertEqual(self.on_server("stat -fc %T /sys/fs/cgroup; aa-enabled"), "cgroup2fs\nYes")
        self.temps("cluster create root@a --domain apps.example.com --agree-to-terms -y")
        print(self.on_server("uname -r; docker --version"))
        engine = json.loads(self.on_server("docker info --format json"))
        self.assertEqual((engine["CgroupVersion"], engine["CgroupDriver"]), ("2", "systemd"))

    def deploy_first_release(self) -> None:
        self.deploy("VERSION=v1")
        self.wait_for_page("v1")
        self.check_confinement()

    def roll_out_under_load(self) -> None:
        with self.visitors("v1", "v2"):
            self.deploy("VERSION=v2", step="echo built >/built")

    def exceed_memory_in_build(self) -> None:
        instances = self.containers("web")
        with self.visitors("v2"):
            output = self.deploy("VERSION=v3", step=GREEDY_STEP, code=3)
        self.assertIn("the build ran out of memory: the node had", output)
        self.check_kernel_log()
        self.assertEqual(self.containers("web"), instances)

    def exceed_memory_in_instance(self) -> None:
        instances = self.containers("web")
        with self.visitors("v2"):
            output = self.deploy("VERSION=v3 EAT_MEMORY_AFTER_MS=0 START_DELAY_MS=600000", code=3)
        self.assertIn("out of memory", output)
        self.assertEqual(self.containers("web"), instances)

    def create_database(self) -> None:
        self.temps("databases create db --for web --memory 512M")
        self.sql("create table orders as select generate_series(1, 1000) id")

    def exceed_memory_in_query(self) -> None:
        started_at = self.sql("select pg_postmaster_start_time()")
        with self.visitors("v2"):
            command = psql(GREEDY_QUERY, "select 'the session has', count(*) from orders")
            output = self.world.run(f"{command} 2>&1").stdout
        self.assertRegex(output, r"(?s)ERROR: +out of memory.*the session has\|1000")
        self.assertEqual(self.sql("select pg_postmaster_start_time()"), started_at)

    def exceed_memory_in_database(self) -> None:
        """The superuser's sessions have no limit of their own, so the kernel kills one, and PostgreSQL recovers."""
        self.sql("insert into orders values (1001)")
        script = f"""select pg_backend_pid() as pid \\gset
            \\setenv PID :pid
            \\! prlimit --pid "$PID" --data=unlimited
            {GREEDY_QUERY};"""
        (copy,) = self.containers("postgres")
        with self.visitors("v2"):
            session = self.world.machine.run(f"echo {shlex.quote(script)} | docker exec -i {copy} psql -X", check=False)
            self.assertIn("connection to server was lost", session.stderr)
            self.wait_for("temps databases show db", "ran out of memory")
            self.wait_for_orders(1001)

    def reboot(self) -> None:
        self.sql("insert into orders values (1002)")
        self.check_kernel_log()
        boot_id = self.on_server("cat /proc/sys/kernel/random/boot_id")
        self.temps("nodes reboot a --force -y")
        self.world.machine.wait_for_boot()
        self.assertNotEqual(self.on_server("cat /proc/sys/kernel/random/boot_id"), boot_id)
        self.wait_for_page("v2")
        self.wait_for_orders(1002)
        self.check_confinement()
        self.assertEqual(self.on_server("systemctl --failed --no-legend"), "")

    def check_confinement(self) -> None:
        wait_until("both instances run", lambda: len(self.containers("web")) == 2, WAIT_SECONDS)
        for container in self.containers("web"):
            script = f"""cd /proc/$(docker inspect -f '{{{{.State.Pid}}}}' {container})
                cat attr/apparmor/current "/sys/fs/cgroup$(cut -d : -f 3- cgroup)/memory.max" """
            self.assertEqual(self.on_server(script), f"docker-default (enforce)\n{64 << 20}")

    def check_kernel_log(self) -> None:
        """Only the limits of cgroups have caused kills, never a shortage of the whole machine."""
        log = self.on_server("dmesg")
        with self.subTest("the causes of OOM kills"):
            self.assertEqual(set(re.findall(r"oom-kill:constraint=(\w+)", log)), {"CONSTRAINT_MEMCG"})
        with self.subTest("AppArmor denies nothing"):
            self.assertFalse(re.findall(r'apparmor="DENIED".*', log))

    @contextmanager
    def visitors(self, *versions: str) -> Iterator[None]:
        """Sends short and long requests while the block runs. All must succeed, and exactly these versions must respond."""
        stop, log = self.world.home / "stop", self.world.home / "responses"
        stop.unlink(missing_ok=True)
        log.unlink(missing_ok=True)
        request = 'echo "$(curl -sS -m 60 -w " %{http_code}" "$url" 2>&1 | xargs)"'
        loop = f"until [ -e stop ] || [ $SECONDS -gt 3600 ]; do {request}; sleep 0.5; done"
        with self.world.start(f"for url in {PAGE} '{PAGE}slow?ms=3000'; do {loop} >>responses & done; wait"):
            try:
                yield
            finally:
                stop.touch()
        responses = log.read_text().splitlines()
        failures = Counter(response for response in responses if not response.endswith(" 200"))
        print(f"{failures.total()} of {len(responses)} requests failed")
        with self.subTest("the responses to visitors"):
            self.assertEqual(failures, {})
            self.assertEqual({line.split()[2] for line in responses if line.startswith("hello from")}, set(versions))

    def deploy(self, variables: str, step: str = "true", code: int = 0) -> str:
        self.world.run("mkdir -p web && cp /bin/busybox hello/hello web")
        (self.world.home / "web/temps.toml").write_text(SETTINGS)
        (self.world.home / "web/Dockerfile").write_text(DOCKERFILE.format(step=step, variables=variables))
        output = self.temps("deploy web web -y", code)
        self.assertNotIn("not fully limited", output)
        return output

    def temps(self, arguments: str, code: int = 0) -> str:
        result = self.world.run(f"temps {arguments} 2>&1", check=False, timeout=3600)
        print(f"$ temps {arguments}\n{result.stdout}", end="")
        self.assertEqual(result.returncode, code)
        return result.stdout

    def sql(self, statement: str) -> str:
        return self.world.run(psql(statement)).stdout

    def on_server(self, command: str) -> str:
        return self.world.machine.run(command).stdout.strip()

    def containers(self, process: str) -> set[str]:
        return set(self.on_server(f"docker ps --quiet --filter label=dev.temps.process={process}").split())

    def wait_for_page(self, version: str) -> None:
        self.wait_for(f"curl -fsS -m 60 {PAGE}", f"hello from {version}")

    def wait_for_orders(self, count: int) -> None:
        """Also waits for the promotion, because Patroni first starts a stopped primary as a read-only standby."""
        self.wait_for(psql("select count(*) from orders where not pg_is_in_recovery()"), str(count))

    def wait_for(self, command: str, text: str) -> None:
        wait_until(f"{command} prints {text}", lambda: text in self.world.run(command, check=False).stdout, WAIT_SECONDS)


def psql(*statements: str) -> str:
    return "temps databases connect db -- -XAt " + " ".join(f"-c {shlex.quote(statement)}" for statement in statements)
