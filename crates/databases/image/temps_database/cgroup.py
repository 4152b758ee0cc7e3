"""Reads this container's resource limits and usage from cgroup v1 or v2."""

from pathlib import Path

ROOT = Path("/sys/fs/cgroup")
IS_VERSION_1 = (ROOT / "memory").is_dir()


def _read(version_1: str, version_2: str) -> str:
    return (ROOT / "memory" / version_1 if IS_VERSION_1 else ROOT / version_2).read_text()


def _sum(text: str, *names: str) -> int:
    counters = dict(line.split() for line in text.splitlines())
    return sum(int(counters.get(name, 0)) for name in names)


def limit() -> int:
    text = _read("memory.limit_in_bytes", "memory.max").strip()
    return min(int(text), 1 << 60) if text.isdigit() else 1 << 60


def usage() -> int:
    """Returns the memory in use, in bytes.

    Excludes the file cache, which is reclaimable, and page tables, which only some kernels report.
    """
    return _sum(_read("memory.stat", "memory.stat"), "rss", "anon", "shmem", "sock", "kernel_stack", "slab_unreclaimable")


def oom_kills() -> int:
    return _sum(_read("memory.oom_control", "memory.events"), "oom_kill")


def has_own_cpu_share() -> bool:
    """Whether the container has its own CPU weight. If so, lowering a process's priority does not give other containers more CPU."""
    return (ROOT / ("cpu/cpu.shares" if IS_VERSION_1 else "cpu.weight")).exists()


def lower_priority() -> list[str]:
    """Returns a command prefix that lowers the CPU priority, so that busy sessions cannot delay the memory and lock monitors.

    The prefix adds only 9 of the 19 nice levels, so that trial runs of release commands can have an even lower priority. It is
    empty if the container has no CPU weight of its own.
    """
    return ["nice", "--adjustment=9"] if has_own_cpu_share() else []
