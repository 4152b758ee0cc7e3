"""Runs the first tier, which is every test that is not ignored, and counts the tests of the others."""

import os
import re
import subprocess
import sys
import time
from collections import defaultdict
from collections.abc import Callable
from pathlib import Path

from common import BUILD, SUBPROCESS_SUFFIX, call, call_crate_tests, duration, run_main
from matching import Test, all_tests

RESULT = re.compile(r"test ([\w:]+)(?: - should panic)? \.\.\. (ok|FAILED|ignored)")


def ci_filters() -> list[str]:
    """Returns the name filters of the profile `ci`. It parses the file, because this tier does not install
    nextest.
    """
    profile = Path(".config/nextest.toml").read_text(encoding="utf-8").partition("[profile.ci]")[2]
    return re.findall(r"test\(([\w:]+)\)", profile)


def run_tests(tests: list[Test], show: Callable[[str], None]) -> bool:
    """Runs two crate tests per core, because they mostly wait, but only one cluster test, which needs a whole
    core.
    """
    cases = [test for test in tests if test.program.package == "temps-tests" and test.program.kind == "test"]
    cargo = ["cargo", "test", "--workspace", "--locked", "--no-fail-fast"]
    cores = min(len(os.sched_getaffinity(0)), 4)
    skips = [f"--skip={test.name}" for test in cases]
    suites = sorted({f"--test={test.program.target}" for test in cases})
    crates_status = call_crate_tests([*cargo, "--tests", "--", f"--test-threads={2 * cores}", "--exact", *skips], show)
    cases_status = call([*cargo, *suites, "--", f"--test-threads={cores}"], show)
    return crates_status == cases_status == 0


def main() -> None:
    subprocess.check_call(BUILD)
    started = time.monotonic()
    known = list(all_tests())
    total = sum(not test.ignore_reason for test in known)
    names: dict[str, list[str]] = defaultdict(list)

    def show(line: str) -> None:
        if result := RESULT.match(line):
            names[result[2]].append(result[1])
            if result[2] == "ignored":
                return
            line = f"[{len(names['ok']) + len(names['FAILED'])}/{total}] {line}"
        print(line, end="", flush=True)

    has_passed = run_tests(known, show)

    others = [test.name for test in known if test.ignore_reason and not test.name.endswith(SUBPROCESS_SUFFIX)]
    filters = ci_filters()
    seen, written = set().union(*names.values()), {test.name for test in known}
    failures = [
        *names["FAILED"],
        *(f"`scripts/test FILTER` would not find {name}" for name in sorted(seen - written)),
        *(f"no test program has {name}; does its file lack a `mod` line?" for name in sorted(written - seen) if has_passed),
        *(f"the profile ci selects no test with {text}" for text in filters if not any(text in name for name in others)),
    ]
    if not has_passed and not names["FAILED"]:
        failures.append("a test program ended early; see Cargo's error above")
    if not failures and len(names["ok"]) != total:
        failures.append(f"{len(names['ok'])} of {total} tests ran; does a crate's test have the name of a black-box case?")
    for failure in failures:
        print(f"FAILED: {failure}")
    in_ci = sum(any(text in name for text in filters) for name in others)
    print(f"{len(names['ok'])} passed, {len(failures)} failed")
    print(f"The tests took {duration(time.monotonic() - started)} after the build.")
    print(f"`.ci/run` has {in_ci} more tests, and `scripts/test --all` and `--release` have the other {len(others) - in_ci}.")
    sys.exit(1 if failures else 0)


if __name__ == "__main__":
    run_main(main)
