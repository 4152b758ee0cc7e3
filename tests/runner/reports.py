"""Stores nextest's JUnit reports by the hash of the tested sources, so that a later run can skip what has
passed.
"""

import os
import subprocess
import tempfile
from dataclasses import dataclass
from datetime import datetime, timezone
from pathlib import Path
from xml.etree import ElementTree

# nextest's name of the test program, and the name of the test.
TestId = tuple[str, str]


@dataclass(frozen=True)
class Result:
    has_passed: bool
    seconds: float
    sources: str


def hash_sources() -> str:
    """Returns Git's hash of the working tree, with uncommitted and new files."""
    with tempfile.TemporaryDirectory() as directory:
        # Write Git's objects there too, so that root creates none in a user's repository.
        variables = {**os.environ, "GIT_INDEX_FILE": f"{directory}/index", "GIT_OBJECT_DIRECTORY": directory}
        subprocess.check_call(["git", "add", "--all"], env=variables)
        return subprocess.check_output(["git", "write-tree"], env=variables, text=True)[:12]


def keep(report: Path, directory: Path, name: str) -> None:
    """Moves a report into `directory`. A report that was cut off proves nothing, so it is left where it is."""
    try:
        tree = ElementTree.parse(report)
    except (FileNotFoundError, ElementTree.ParseError):
        return
    directory.mkdir(parents=True, exist_ok=True)
    tree.write(directory / "partial")
    (directory / "partial").rename(directory / f"{datetime.now(timezone.utc):%Y%m%d-%H%M%S.%f}-{name}.xml")
    report.unlink()


def latest_results(root: Path, sources: str) -> dict[TestId, Result]:
    """Returns the latest result of each test with these sources, or with any if `sources` is "*"."""
    results = {}
    for report in sorted(root.glob(f"{sources}/*.xml"), key=lambda path: path.name):
        for case in ElementTree.parse(report).iter("testcase"):
            if case.find("skipped") is None:
                has_passed = case.find("failure") is None and case.find("error") is None
                test = (case.attrib["classname"], case.attrib["name"])
                results[test] = Result(has_passed, float(case.get("time", 0)), report.parent.name)
    return results
