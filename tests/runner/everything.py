"""Runs the third or fourth tier, stage by stage. It leaves out the tests that have passed with the same sources."""

import argparse
import json
import os
import random
import subprocess
import sys
from pathlib import Path

import reports
from common import BUILD, call, duration, run_main
from reports import Result, TestId

NEXTEST = "tests/runner/nextest"
# The parts of a stage share one run of nextest, because a core is idle at the end of each run.
# Only a release tests the installation. It comes first, because the other parts test the optimised program that it builds.
STAGES = [
    ["installation"],
    ["crates"],
    ["deploys", "faults", "nodes", "refusals", "browsers"],
    ["dashboard", "containers", "storage", "drivers"],
]
PARTS = [part for stage in STAGES for part in stage]
INSTALL_TEST = ("temps-tests::drivers", "installation::readme_commands_install_a_program_that_deploys")
REPORTS = Path(os.environ.get("CARGO_TARGET_DIR", "target"), "test-reports")
# nextest writes here even if Cargo builds elsewhere.
JUNIT_FILE = Path("target/nextest/default/junit.xml")
# Variables that replace a program under test, or narrow a test.
OVERRIDES = [
    "HELLO_BIN", "TEMPS_BIN", "TEMPS_RELEASED", "TEMPS_MIGRATION_TOOLS", "TEMPS_SIM_SEED", "TEMPS_SIM_SEEDS", "TEMPS_SIM_SIZE",
    "TEMPS_UPDATE_DOCS", "TEMPS_UPDATE_SCHEMA",
]


def overrides() -> list[str]:
    return [name for name in OVERRIDES if name in os.environ]


def part_of(test: TestId) -> str:
    suite = test[0].removeprefix("temps-tests::")
    if suite == "drivers" and test[1].startswith("installation::"):
        return "installation"
    return suite if suite in PARTS else "crates"


def list_tests(*selection: str) -> list[TestId]:
    listing = json.loads(subprocess.check_output([NEXTEST, "list", *selection, "--message-format=json"]))
    return [
        (program, name)
        for program, suite in listing["rust-suites"].items()
        for name, case in suite["testcases"].items()
        if case["filter-match"]["status"] == "matches"
    ]


def list_tier(is_release: bool) -> list[TestId]:
    left_out = set() if is_release else set(list_tests("--profile=release", "--run-ignored=only"))
    return [test for test in list_tests("--run-ignored=all") if test not in left_out]


def choose_program(sources: str) -> list[str]:
    """Returns the variables that save the program installed from these sources, or that select it if it already
    exists.
    """
    installed = (REPORTS / sources / "program/temps").absolute()
    results = reports.latest_results(REPORTS, sources)
    is_installed = INSTALL_TEST in results and results[INSTALL_TEST].has_passed
    program = os.environ.get("TEMPS_BIN") or (installed if is_installed else None)
    print(f"The program under test is {program or 'the debug build'}.", flush=True)
    return [f"TEMPS_KEEP_PROGRAM={installed}", *([f"TEMPS_BIN={program}"] if program else [])]


def run_stage(name: str, tests: list[TestId], sources: str) -> None:
    filters = [f"--filterset=binary_id(={program}) & test(={test})" for program, test in tests]
    JUNIT_FILE.unlink(missing_ok=True)
    wrappers = ["env", *choose_program(sources), "tests/runner/with-releases", "tests/runner/with-engine"]
    try:
        call([*wrappers, NEXTEST, "run", "--run-ignored=all", *filters])
    finally:
        # File the results under "unknown" if the sources have changed or an override is set. Only `--keep` accepts
        # those.
        is_unchanged = reports.hash_sources() == sources
        reports.keep(JUNIT_FILE, REPORTS / (sources if is_unchanged and not overrides() else "unknown"), name)
    if not is_unchanged:
        sys.exit("The sources have changed during the run. To continue with its results, add --keep.")


def print_summary(tests: list[TestId], results: dict[TestId, Result], sources: str) -> None:
    results = {test: results[test] for test in tests if test in results}
    print(f"\n{'part':<14}{'passed':>8}{'failed':>8}{'not run':>9}{'sum of times':>16}")
    for part in sorted({part_of(test) for test in tests}, key=PARTS.index):
        ran = [result for test, result in results.items() if part_of(test) == part]
        passed = sum(result.has_passed for result in ran)
        left = sum(part_of(test) == part for test in tests) - len(ran)
        print(f"{part:<14}{passed:>8}{len(ran) - passed:>8}{left:>9}{duration(sum(result.seconds for result in ran)):>16}")
    failed = [test for test, result in results.items() if not result.has_passed]
    for program, name in failed:
        print(f"FAILED: {program} {name}")
    if earlier := sum(result.sources != sources for result in results.values()):
        print(f"{earlier} of these results come from other sources.")
    print(f"The reports are in {REPORTS / sources}.")
    print(f"{len(results) - len(failed)} passed, {len(failed)} failed, {len(tests) - len(results)} not run")


def main() -> None:
    parser = argparse.ArgumentParser(prog="scripts/test --all", description=__doc__, allow_abbrev=False)
    parser.add_argument("--all", action="store_true", help=argparse.SUPPRESS)
    parser.add_argument("--release", action="store_true", help="also the tests that only a release needs")
    parser.add_argument("parts", nargs="*", metavar="PART", help=f"only these, without the lints: {', '.join(PARTS)}")
    parser.add_argument("--keep", action="store_true", help="also leave out the tests that passed before a change")
    options = parser.parse_intermixed_args()
    if unknown := [part for part in options.parts if part not in PARTS]:
        parser.error(f"there is no part {unknown[0]}; the parts are: {', '.join(PARTS)}")
    if "installation" in options.parts and not options.release:
        parser.error("only a release has that part; run: scripts/test --release installation")
    if overrides() and not options.keep:
        parser.error(f"{overrides()[0]} changes what is tested; unset it, or add --keep to accept such results")
    parts = options.parts or PARTS

    tier = "release" if options.release else "all"
    subprocess.check_call(["tests/runner/requirements", tier if {"drivers", "installation"} & set(parts) else "ci"])
    subprocess.check_call(["tests/runner/with-releases", "true"])
    sources = reports.hash_sources()
    if not options.parts:
        subprocess.check_call(["scripts/test", "--lint"])
    subprocess.check_call(BUILD)
    tests = list_tier(options.release)
    os.environ.setdefault("TEMPS_NEW_SEEDS", "1")
    os.environ.setdefault("TEMPS_FUZZ_SECONDS", "30")
    seed = os.environ.setdefault("PROPTEST_RNG_SEED", str(random.getrandbits(32)))
    print(f"Property tests run with PROPTEST_RNG_SEED={seed}.", flush=True)

    def results() -> dict[TestId, Result]:
        return reports.latest_results(REPORTS, "*" if options.keep else sources)

    def left_in(chosen: list[str]) -> list[TestId]:
        passed = {test for test, result in results().items() if result.has_passed}
        return [test for test in tests if part_of(test) in chosen and test not in passed]

    try:
        for stage in STAGES:
            chosen = [part for part in stage if part in parts]
            if left := left_in(chosen):
                print(f"\n=== {', '.join(chosen)}: {len(left)} tests to run", flush=True)
                run_stage("-".join(chosen), left, sources)
    finally:
        print_summary(tests, results(), sources)
    if left_in(parts):
        sys.exit(1)


if __name__ == "__main__":
    run_main(main)
