"""Builds and runs only the test programs that have a test whose name contains one of the filters.

Cargo can list the tests of a program only after it has built it, so this reads their names from the source.
"""

import argparse
import json
import os
import re
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from common import BUILD, SUBPROCESS_SUFFIX, call, call_crate_tests, run_main

# Selecting these three packages lets `--lib` build one library's tests with the features of the whole workspace. Cargo
# resolves features by the selected packages, and these three depend on all others but have no library.
ALL_FEATURES = ["-p", "temps", "-p", "temps-bench", "-p", "hello"]
SUITE_PROGRAMS = ["--bin", "temps", "--bin", "git-remote-temps", "--bin", "hello"]
# The programs that a package's integration tests start.
PROGRAMS = {"temps-tests": SUITE_PROGRAMS, "temps-agent": ["--example", "contained", "--example", "testapp"]}

TEST_OR_MODULE = re.compile(
    r"^(?:pub\S* )?mod (?P<module>\w+) \{|^(?P<end>\})|^ *#\[(?:tokio::)?test\b.*?\bfn (?P<test>\w+)",
    re.MULTILINE | re.DOTALL,
)
IGNORE = re.compile(r'#\[ignore = "(.*?)"')


@dataclass(frozen=True)
class Program:
    package: str
    kind: str
    target: str

    def selection(self) -> list[str]:
        target = ["--lib"] if self.kind == "lib" else [f"--{self.kind}", self.target]
        return [*ALL_FEATURES, "-p", self.package, *target]


@dataclass(frozen=True)
class Test:
    program: Program
    name: str
    # Empty in the first tier.
    ignore_reason: str
    may_run_releases: bool


def tests_of(program: Program, root: Path) -> Iterator[Test]:
    """Yields the tests in the crate whose root file is given."""
    for file in sorted(root.parent.rglob("*.rs")) if root.stem in ("lib", "main") else [root]:
        parts = () if file == root else file.relative_to(root.parent).with_suffix("").parts
        if parts[:1] == ("bin",):
            continue
        modules = [part for part in parts if part != "mod"]
        inline_module: list[str] = []
        source = file.read_text(encoding="utf-8")
        for match in TEST_OR_MODULE.finditer(source):
            if match["test"]:
                name = "::".join([*modules, *inline_module, match["test"]])
                reason = "".join(IGNORE.findall(match[0]))
                yield Test(program, name, reason, bool(reason) and ("released_binar" in source or "_0_" in name))
            else:
                inline_module = [match["module"]] if match["module"] else []


def all_tests() -> Iterator[Test]:
    metadata = subprocess.check_output(["cargo", "metadata", "--no-deps", "--format-version=1"])
    for package in json.loads(metadata)["packages"]:
        for target in package["targets"]:
            if target["test"] and not target.get("required-features"):
                yield from tests_of(Program(package["name"], target["kind"][0], target["name"]), Path(target["src_path"]))


def run_program(program: Program, tests: list[Test], flags: list[str]) -> bool:
    """Runs tests of one program, with the setup that their `#[ignore]` reasons ask for. Returns whether they passed."""
    needs = " ".join(test.ignore_reason for test in tests if test.ignore_reason.startswith("needs"))
    is_driver = program.target == "drivers"
    wrappers = []
    # Only root can install the requirements. For other users, each test reports what it lacks.
    if needs and os.geteuid() == 0:
        subprocess.check_call(["tests/runner/requirements", "ci"])
    if any(test.may_run_releases for test in tests):
        wrappers.append("tests/runner/with-releases")
    # Provide an engine only for the crates' tests. Black-box cases and drivers start their own.
    if "Docker" in needs and program.package != "temps-tests":
        wrappers.append("tests/runner/with-engine")
    if is_driver:
        subprocess.check_call([argument for argument in BUILD if argument != "--tests"])
    elif program.kind == "test" and program.package in PROGRAMS:
        subprocess.check_call(["cargo", "build", "--locked", *ALL_FEATURES, "-p", program.package, *PROGRAMS[program.package]])
    names = [test.name for test in tests]
    if is_driver or any(name.endswith("_timed") for name in names):
        flags = [*flags, "--test-threads=1"]
    command = ["cargo", "test", "--locked", *program.selection(), "--", "--include-ignored", "--exact", *flags, *names]
    counts: list[str] = []

    def show(line: str) -> None:
        counts.extend(re.findall(r"^running (\d+) test", line))
        print(line, end="", flush=True)

    run = call if wrappers or program.package == "temps-tests" else call_crate_tests
    status = run([*wrappers, *command], show)
    if status == 0 and counts[:1] != [str(len(names))]:
        print(f"{len(names)} tests match in the source of {program.target}. Does a file lack its `mod` line?")
        return False
    return status == 0


def main() -> None:
    parser = argparse.ArgumentParser(prog="scripts/test", allow_abbrev=False)
    parser.add_argument("filters", nargs="*", metavar="FILTER")
    parser.add_argument("--quick", action="store_true", help="only tests of the first tier")
    parser.add_argument("--exact", action="store_true", help="a filter is a whole name")
    parser.add_argument("--list", action="store_true", help="print the names, and run nothing")
    parser.add_argument("--nocapture", action="store_true", help="show the output of the tests")
    options = parser.parse_intermixed_args()
    if not options.filters and not options.list:
        parser.error("these options need a FILTER; see scripts/test --help")
    matches = [
        test
        for test in all_tests()
        if any(test.name == text if options.exact else text in test.name for text in options.filters or [""])
        and not test.name.endswith(SUBPROCESS_SUFFIX)
        and not (options.quick and test.ignore_reason)
    ]
    if not matches:
        subject = "test of the first tier" if options.quick else "test"
        sys.exit(f"no {subject} matches {' or '.join(options.filters)}; a filter is a part of a name, such as plan::tests")
    if options.list:
        for test in matches:
            print(f"{test.program.target}: {test.name}" + (f" ({test.ignore_reason})" if test.ignore_reason else ""))
        return
    os.environ.setdefault("RUST_TEST_THREADS", "2")
    flags = ["--nocapture"] if options.nocapture else []
    failed = [
        program.target
        for program in dict.fromkeys(test.program for test in matches)
        if not run_program(program, [test for test in matches if test.program == program], flags)
    ]
    if failed:
        sys.exit("FAILED: " + ", ".join(failed))


if __name__ == "__main__":
    run_main(main)
