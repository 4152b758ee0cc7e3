"""Headless Chromium, driven over the DevTools protocol, behind a load balancer that forwards to edges."""

import asyncio
import concurrent.futures
import contextlib
import ctypes
import itertools
import json
import os
import signal
import socket
import subprocess
import time

CLONE_NEWNET = 0x40000000
# Seconds that a page may take to show something, on a busy machine.
TIMEOUT = 30
FLAGS = [
    "--headless=new",
    "--no-sandbox",  # Chromium does not start as root otherwise, and the network namespace needs root.
    "--disable-gpu",
    "--disable-dev-shm-usage",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-background-timer-throttling",
    "--disable-renderer-backgrounding",
    "--disable-backgrounding-occluded-windows",
    # Fewer renderer processes save most of a visit's CPU time.
    "--process-per-site",
    "--disable-features=BackForwardCache,RenderDocument,ProactivelySwapBrowsingInstance,SpareRendererForSitePerProcess",
    "--remote-debugging-pipe",
]
# Resolves with the text of an element as soon as the element exists.
APPEARS = """new Promise((resolve) => {
  const check = () => { const found = document.querySelector(%s); if (found) resolve(found.textContent); };
  new MutationObserver(check).observe(document, { childList: true, subtree: true });
  check();
})"""


class Broken(Exception):
    """A page did not work."""


class ProtocolError(Exception):
    """Chromium refused a command, for example because the page navigated away."""


class Frontend:
    """A port that the browser connects to, and the edge that it currently forwards to."""

    def __init__(self, listener):
        self.listener, self.port = listener, listener.getsockname()[1]
        self.edge, self.writers = None, set()

    def forward_to(self, edge):
        """Closes open connections too, so that each later request reaches that edge."""
        self.edge = edge
        for writer in self.writers:
            writer.close()

    async def serve(self, reader, writer):
        async def copy(source, sink):
            with contextlib.suppress(OSError), contextlib.closing(sink):
                while data := await source.read(1 << 16):
                    sink.write(data)
                    await sink.drain()

        self.writers.add(writer)
        with contextlib.suppress(OSError, asyncio.CancelledError), contextlib.closing(writer):
            edge_reader, edge_writer = await asyncio.open_connection("127.0.0.1", self.edge)
            await asyncio.gather(copy(reader, edge_writer), copy(edge_reader, writer))
        self.writers.discard(writer)


class Browser:
    """Chromium aborts all requests whenever a container starts on its network, so it runs in a network namespace."""

    def __init__(self, directory, frontends):
        # Only the thread that calls unshare enters the namespace.
        with concurrent.futures.ThreadPoolExecutor(1) as thread:
            thread.submit(self.launch, directory, frontends).result()
        self.ids, self.pending, self.tabs = itertools.count(1), {}, {}

    def launch(self, directory, frontends):
        if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNET):
            raise OSError(ctypes.get_errno(), "cannot create a network namespace")
        subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
        self.frontends = [Frontend(socket.create_server(("127.0.0.1", 0))) for _ in range(frontends)]
        self.socket, theirs = socket.socketpair()
        # Chromium reads commands from descriptor 3 and writes to descriptor 4.
        command = ["sh", "-c", 'exec chromium "$@" 3<&0 4<&0 </dev/null', "-", *FLAGS, f"--user-data-dir={directory}/chromium"]
        with theirs, open(directory / "chromium.log", "w") as log:
            self.process = subprocess.Popen(command, stdin=theirs, stdout=log, stderr=log, start_new_session=True)

    async def __aenter__(self):
        self.servers = [await asyncio.start_server(each.serve, sock=each.listener) for each in self.frontends]
        reader, self.writer = await asyncio.open_connection(sock=self.socket, limit=1 << 24)
        self.reading = asyncio.create_task(self.read(reader))
        return self

    async def __aexit__(self, *_):
        self.reading.cancel()
        os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()
        for server in self.servers:
            server.close()

    async def read(self, reader):
        while True:
            message = json.loads((await reader.readuntil(b"\0"))[:-1])
            if "id" not in message:
                if tab := self.tabs.get(message.get("sessionId")):
                    tab.on_event(message["method"], message["params"])
            elif not (future := self.pending.pop(message["id"])).done():
                future.set_result(message)

    async def call(self, method, session=None, **params):
        message = {"id": next(self.ids), "method": method, "params": params, **({"sessionId": session} if session else {})}
        future = self.pending[message["id"]] = asyncio.get_running_loop().create_future()
        self.writer.write(json.dumps(message).encode() + b"\0")
        response = await asyncio.wait_for(future, 2 * TIMEOUT)
        if "error" in response:
            raise ProtocolError(f"{method}: {response['error']['message']}")
        return response["result"]

    async def profile(self):
        """Creates a profile with its own cookies and connections."""
        return (await self.call("Target.createBrowserContext"))["browserContextId"]

    async def tab(self, profile=None):
        target = await self.call("Target.createTarget", url="about:blank", browserContextId=profile or await self.profile())
        session = (await self.call("Target.attachToTarget", targetId=target["targetId"], flatten=True))["sessionId"]
        tab = self.tabs[session] = Tab(self, session, target["targetId"])
        await tab.call("Network.enable")
        await tab.call("Runtime.enable")
        # A file that another tab has cached must not hide that the edge no longer has it.
        await tab.call("Network.setCacheDisabled", cacheDisabled=True)
        await tab.become_another_user()
        return tab


class Tab:
    """A tab without a cache that records every failed request and uncaught exception."""

    def __init__(self, browser, session, target):
        self.browser, self.session, self.target = browser, session, target
        self.problems, self.documents, self.requests, self.changed = [], 0, {}, asyncio.Event()

    def call(self, method, **params):
        return self.browser.call(method, self.session, **params)

    async def become_another_user(self):
        agent = f"Mozilla/5.0 (X11; Linux x86_64) AppleWebKit/537.36 (KHTML, like Gecko) Chrome/140.0.{next(self.browser.ids)}.0 Safari/537.36"
        await self.call("Network.setUserAgentOverride", userAgent=agent)

    def on_event(self, method, event):
        if method == "Network.requestWillBeSent":
            self.requests[event["requestId"]] = event["request"]["url"]
            self.documents += event.get("type") == "Document"
        elif method == "Network.responseReceived":
            response, kind = event["response"], event["type"]
            if response["status"] >= 400:
                self.problems.append(f"{response['status']} for {kind} {response['url']}")
            elif response["mimeType"] == "text/html" and kind in ("Script", "Stylesheet", "Image", "Font"):
                self.problems.append(f"HTML for {kind} {response['url']}")
        elif method == "Network.loadingFinished":
            self.requests.pop(event["requestId"], None)
        elif method == "Network.loadingFailed":
            url = self.requests.pop(event["requestId"], "")
            if not event.get("canceled"):
                self.problems.append(f"{event['errorText']} for {event['type']} {url}")
        elif method == "Runtime.exceptionThrown":
            details = event["exceptionDetails"]
            self.problems.append(f"exception {details.get('exception', {}).get('description', details['text'])[:200]}")
        self.changed.set()

    async def evaluate(self, expression):
        result = await self.call("Runtime.evaluate", expression=expression, awaitPromise=True, returnByValue=True)
        if "exceptionDetails" in result:
            raise Broken(f"exception in {expression[:60]}")
        return result["result"].get("value")

    async def until(self, what, condition):
        """Waits for a condition on this tab's events, and raises Broken at the first problem."""
        deadline = time.monotonic() + TIMEOUT
        while not self.problems and not condition():
            self.changed.clear()
            try:
                await asyncio.wait_for(self.changed.wait(), deadline - time.monotonic())
            except TimeoutError:
                raise Broken(f"timeout waiting for {what}") from None
        if self.problems:
            raise Broken(self.problems[0])

    async def text(self, selector):
        """Waits for an element, also across a navigation, and returns its text."""

        async def appears():
            while True:
                with contextlib.suppress(ProtocolError):
                    return await self.evaluate(APPEARS % json.dumps(selector))

        task = asyncio.create_task(appears())
        task.add_done_callback(lambda _: self.changed.set())
        try:
            await self.until(selector, task.done)
            return task.result()
        finally:
            task.cancel()

    async def open(self, url):
        self.requests.clear()
        self.problems.clear()
        await self.call("Page.navigate", url=url)

    async def reset(self):
        """Leaves the page and forgets the user, so that nothing of one visit is attributed to the next."""
        await self.open("about:blank")
        await self.call("Network.clearBrowserCookies")
        await self.become_another_user()

    async def close(self):
        await self.browser.call("Target.closeTarget", targetId=self.target)
