"""What visitors do while an application is deployed, and what counts as broken."""

import asyncio
import collections
import dataclasses
import itertools
import shutil
import time
from pathlib import Path

from chromium import Broken
from cluster import Command, Failed, until

MIN_VISITS = 200
OLD_TABS = 20
VISITORS = 3
STEADY_VISITS = 10
# Rounds of a deployment and a rollback that a slow machine may add to reach MIN_VISITS.
MAX_EXTRA_ROUNDS = 20
# What is clicked, and the element that must appear.
EFFECTS = {"#lazy": "#loaded", "#order": "#ordered", "#go": "#about"}


@dataclasses.dataclass
class Visit:
    start: float
    end: float = 0
    version: str | None = None
    problem: str | None = None
    late_node: bool = False


def summary(problems):
    """The kinds of problems with their counts, and one example."""
    kinds = collections.Counter(" ".join(problem.split()[:3]) for problem in problems)
    return f" ({', '.join(f'{count} x {kind}' for kind, count in kinds.most_common(4))}; first: {problems[0]})" if problems else ""


class Scenario:
    """One application on its own cluster. `failures` lists the checks that did not hold."""

    def __init__(self, name, cluster, browser, settings):
        self.name, self.cluster, self.browser, self.settings = name, cluster, browser, settings
        self.failures, self.began = [], time.monotonic()
        for frontend, node in zip(browser.frontends, itertools.cycle(cluster.nodes)):
            frontend.forward_to(node.edge)

    def report(self, text, holds=True):
        print(f"{self.name:9} {time.monotonic() - self.began:4.0f} s  {'' if holds else 'FAILED: '}{text}", flush=True)
        if not holds:
            self.failures.append(text)

    def url(self, frontend):
        return f"http://{self.name}.localhost:{frontend.port}/"

    def source(self, version):
        directory = self.cluster.root / version
        if not directory.exists():
            shutil.copytree(Path(__file__).parent / "apps" / self.name, directory)
            for file in directory.rglob("*"):
                if file.suffix in (".js", ".css"):
                    file.write_text(file.read_text().replace('"v1"', f'"{version}"'))
            (directory / "temps.toml").write_text("[processes.web]\ninstances = 3\n")
        return directory

    def deploy(self, version):
        return Command(self.cluster, ["deploy", self.name, str(self.source(version)), "-y", "--timeout", "30m"])

    def roll_back(self):
        return Command(self.cluster, ["deployments", "rollback", "-p", self.name, "-y"])

    async def finish(self, title, command):
        await command.succeeds()
        self.report(f"{title}: {command.verdict()}", "Zero errors." in command.verdict())

    async def first_deployment(self):
        await self.cluster.text("projects", "create", self.name)
        if self.settings:
            await self.cluster.text("projects", "set", "-p", self.name, *self.settings)
        await self.cluster.check_base_images(self.name, self.source("v1"))
        await self.finish("deploy v1", self.deploy("v1"))


class Pages(Scenario):
    """Deploys v1, v2 and v3 and rolls back, with new visitors during each change and tabs that stay open across changes."""

    def __init__(self, *arguments, clicks):
        super().__init__(*arguments)
        self.clicks, self.visits, self.visitors, self.late_edge = clicks, [], [], None
        # The last frontend belongs to the old tabs, and later moves them to the node that joined.
        *self.frontends, self.moving = self.browser.frontends

    async def load(self, tab, frontend):
        await tab.open(self.url(frontend))
        return (await tab.text("#alive")).split()[-1]

    async def use(self, tab, version):
        for button in self.clicks:
            documents = tab.documents
            await tab.evaluate(f"document.querySelector('{button}').click()")
            text = await tab.text(EFFECTS[button])
            # A framework may follow a link with a full page load. Any other reload loses what the user has entered.
            if button != "#go" and tab.documents != documents:
                raise Broken(f"reload after {button}")
            if button == "#lazy" and version not in text:
                raise Broken(f"wrong chunk loaded: {text} in a page of {version}")
            if button == "#lazy":
                # Its image or stylesheet may still be loading.
                await tab.until("the chunk's assets", lambda: not any(url.endswith((".svg", ".css")) for url in tab.requests.values()))

    async def visit(self, tab, frontend):
        await tab.reset()
        visit = Visit(time.monotonic(), late_node=frontend.edge == self.late_edge)
        try:
            visit.version = await self.load(tab, frontend)
            await self.use(tab, visit.version)
        except Broken as problem:
            visit.problem = str(problem)
        visit.end = time.monotonic()
        return visit

    async def visit_until(self, done, frontends):
        visits, frontends = [], itertools.cycle(frontends)

        async def visitor(tab):
            while not done(visits):
                visits.append(await self.visit(tab, next(frontends)))

        await asyncio.gather(*map(visitor, self.visitors))
        return visits

    async def change(self, title, command, fault=None):
        """Sends visitors until the command exits. Every broken visit fails, but only those during the change add to the total."""
        await command.prints("New container starting")
        visits, _ = await asyncio.gather(self.visit_until(lambda _: command.task.done(), self.frontends), fault or asyncio.sleep(0))
        await self.finish(title, command)
        start, end = command.change()
        during = [visit for visit in visits if visit.end >= start and visit.start <= end]
        self.visits += during
        problems = [visit.problem for visit in visits if visit.problem]
        versions = collections.Counter(visit.version for visit in during if visit.version)
        self.report(
            f"  {sum(bool(visit.problem) for visit in during)} of {len(during)} visits broken during the {end - start:.0f} s of the change "
            f"{dict(versions)}, {len(problems)} of {len(visits)} in all{summary(problems)}",
            not problems,
        )

    async def kill_leader(self, command):
        await command.prints("New container starting")
        leader = await until("a leader", self.cluster.leader)
        await command.prints("Traffic shifting")
        if len(command.times("Traffic shifting")) not in (1, 2):
            raise Failed("the rollout was not under way when the leader was to be killed")
        await self.cluster.replace_leader(leader)

    async def open_tabs(self, version, frontends):
        profile, tabs = await self.browser.profile(), []
        for frontend in frontends:
            tabs.append(await self.browser.tab(profile))
            if (shown := await self.load(tabs[-1], frontend)) != version:
                raise Failed(f"a new tab shows {shown} instead of {version}")
        return tabs

    async def use_tabs(self, title, tabs, version):
        problems = []
        for tab in tabs:
            try:
                await self.use(tab, version)
            except Broken as problem:
                problems.append(str(problem))
            await tab.close()
        self.report(f"{len(problems)} of {len(tabs)} {title} broken{summary(problems)}", not problems)
        return len(problems)

    async def visit_steadily(self, title, frontends):
        visits = await self.visit_until(lambda visits: len(visits) >= STEADY_VISITS, frontends)
        problems = [visit.problem for visit in visits if visit.problem]
        self.report(f"{len(problems)} of {len(visits)} visits {title} broken{summary(problems)}", not problems)

    async def run(self):
        await self.first_deployment()
        self.visitors = [await self.browser.tab() for _ in range(VISITORS)]
        # This shows that the test itself breaks nothing.
        await self.visit_steadily("without a deployment", self.frontends)
        await self.use_tabs("tabs without a deployment", await self.open_tabs("v1", self.frontends), "v1")

        staying = await self.open_tabs("v1", itertools.islice(itertools.cycle(self.frontends), OLD_TABS // 2))
        moving = await self.open_tabs("v1", [self.moving] * (OLD_TABS // 2))
        oldest = await self.open_tabs("v1", self.frontends)

        await self.change("deploy v2", self.deploy("v2"))
        command = self.deploy("v3")
        await self.change("deploy v3 with the leader killed", command, self.kill_leader(command))
        await until("the killed leader to return", self.cluster.all_up)
        broken = await self.use_tabs("v1 tabs after v3", staying, "v1")

        # Like a load balancer, the test uses the new node as soon as its edge serves the application.
        node = await self.cluster.join()
        await until(f"{node.name} to serve", lambda: node.serves(self.name))
        self.late_edge = node.edge
        self.moving.forward_to(node.edge)
        broken += await self.use_tabs("v1 tabs through the node that joined after v3", moving, "v1")
        await self.visit_steadily("through that node", [self.moving])

        newest = await self.open_tabs("v3", [*self.frontends, self.moving])
        # From here on, every second visit goes through the new node.
        self.frontends = [each for frontend in self.frontends for each in (self.moving, frontend)]
        await self.change("rollback to v2", self.roll_back())
        broken += await self.use_tabs("v1 tabs after the rollback", oldest, "v1")
        broken += await self.use_tabs("v3 tabs after the rollback", newest, "v3")

        for _ in range(MAX_EXTRA_ROUNDS):
            if len(self.visits) >= MIN_VISITS or self.failures:
                break
            await self.change("deploy v3 again, for more visits", self.deploy("v3"))
            await self.change("rollback to v2", self.roll_back())
        late = sum(visit.late_node for visit in self.visits)
        if not self.failures and len(self.visits) < MIN_VISITS:
            self.report(f"only {len(self.visits)} visits while releases changed", False)
        return (
            f"{sum(bool(visit.problem) for visit in self.visits)} of {len(self.visits)} visits broken while releases changed "
            f"({late} went through the late node), {broken} of {sum(map(len, [staying, moving, oldest, newest]))} old tabs broken"
        )


class Chat(Scenario):
    """Socket.IO tabs that each send five messages a second. A message is lost if its sender does not get it back."""

    async def states(self):
        return await self.everywhere("state()")

    async def everywhere(self, expression):
        return await asyncio.gather(*(tab.evaluate(expression) for tab in self.tabs))

    async def settles(self, condition):
        """Whether every tab comes to fulfil a condition."""

        async def holds():
            return all(map(condition, await self.states()))

        try:
            return await until("the tabs", holds, timeout=20)
        except Failed:
            return False

    async def talk(self, during=None):
        """Sends messages during an operation and 25 more from each tab. Returns how many were lost and sent, and the disconnects."""
        before = await self.states()
        await self.everywhere("talk()")
        if during:
            await during
        goal = max(state["sent"] for state in await self.states()) + 25
        if not await self.settles(lambda state: state["sent"] >= goal):
            raise Failed("the tabs do not send")
        await self.everywhere("pause()")
        await self.settles(lambda state: state["echoed"] >= state["sent"])
        after = await self.states()
        sent, echoed, disconnects = (sum(new[key] - old[key] for old, new in zip(before, after)) for key in ("sent", "echoed", "disconnects"))
        await self.everywhere("counts.echoed = counts.sent")
        return sent - echoed, sent, disconnects

    async def scale(self, count):
        async def serving():
            status = await self.cluster.json("status", "-p", self.name)
            return [instance["state"] for instance in status["environments"][0]["instances"]].count("serving") == count

        await self.cluster.text("scale", f"web={count}", "-p", self.name)
        await until(f"{count} instances", serving)

    async def open_tabs(self):
        for frontend in self.browser.frontends[:3] * 2:
            tab = await self.browser.tab()
            await tab.open(self.url(frontend))

            async def loaded(tab=tab):
                return await tab.evaluate("'state' in window")

            await until("the page", loaded)
            self.tabs.append(tab)

    async def run(self):
        await self.first_deployment()
        self.tabs = []
        await self.open_tabs()
        results = []
        for title, operation in [("without a deployment", lambda: None), ("while scaling to 5", lambda: self.scale(5))]:
            lost, sent, disconnects = await self.talk(operation())
            results.append(f"{lost} of {sent} messages lost {title}")
            self.report(f"{results[-1]}, {disconnects} disconnects", not lost and not disconnects)
        await self.scale(3)
        # Scaling down closes sockets, so the deployment gets new tabs.
        for tab in self.tabs:
            await tab.close()
        self.tabs = []
        await self.open_tabs()
        await self.settles(lambda state: state["connected"])

        command = self.deploy("v2")
        await command.prints("New container starting")
        lost, sent, disconnects = await self.talk(self.finish("deploy v2", command))
        await self.settles(lambda state: state["connected"] and state["version"] == "v2")
        connected = sum(state["connected"] and state["version"] == "v2" for state in await self.states())
        seconds = command.change()[1] - command.times("New container starting")[0]
        results.append(f"{connected} of {len(self.tabs)} tabs connected to v2 after a rollout of {seconds:.0f} s")
        self.report(f"{results[-1]}; {lost} of {sent} messages lost, {disconnects} disconnects", connected == len(self.tabs))
        return ", ".join(results)
