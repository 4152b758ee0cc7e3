"""Sends rehearsal instructions and receives their reports, as a node does."""

import itertools
import json

import primary
from temps_database.rehearsal.supervisor import Rehearsals

NUMBERS = itertools.count(1)


class Node:
    def __init__(self):
        self.rehearsals = Rehearsals(self)
        self.instructions = {"name": "copy-1", "primary": "copy-1"}
        self.last = {}

    def report(self, kind, content):
        assert kind == "rehearsal" and len(json.dumps(content)) < 16 << 10 and len(content["details"]) <= 40
        assert all(len(line) <= 300 and line.isprintable() for line in [content["summary"], *content["details"]])
        self.last = content

    def instruct(self, **changes):
        self.instructions |= changes
        self.rehearsals.step(self.instructions)

    def release(self):
        self.instruct(releases={"7": next(NUMBERS)})

    def begin(self, stage="prepare"):
        self.last = {}
        self.instruct(rehearsal={"id": next(NUMBERS), "environment": "7", "stage": stage})

    def await_report(self, other_than=None):
        """Returns the report as text, beginning with its outcome."""
        primary.wait_until("a report", lambda: self.instruct() or self.last.get("outcome") != other_than, 250)
        return "\n".join([f"{self.last['outcome']}: {self.last['summary']}", *self.last["details"]])

    def prepare(self):
        self.begin()
        report = self.await_report()
        assert report.startswith("ready") and "could not be copied" not in report, report
        self.instruct(rehearsal=self.instructions["rehearsal"] | {"stage": "run"})
        return report

    def repeat(self):
        self.last = {}
        self.instruct(rehearsal=self.instructions["rehearsal"] | {"stage": "prepare", "is_repeated": True})
        return self.await_report()

    def judge(self):
        self.instruct(rehearsal=self.instructions["rehearsal"] | {"stage": "judge"})
        return self.await_report(other_than="ready")
