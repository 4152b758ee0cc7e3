// Live updates; pages also work without this script. When the server reports a change, the script refetches the page
// and patches the DOM. If the node that serves the page stops responding, the script fails over to another node.

const main = document.querySelector("main");
const statusBanner = document.querySelector(".strip");
const clusterStatus = document.querySelector("#cluster");
const offlineNotice = document.querySelector("#lost");
const staleNotice = document.querySelector("#old");
const peerOrigins = JSON.parse(document.body.dataset.nodes || "[]");
// The node is probed after this long without an event. It sends a heartbeat every 2 s.
const SILENCE_TIMEOUT_MS = 6000;
// How long a failover may take before the next node is tried.
const FAILOVER_TIMEOUT_MS = 15000;
const DOUBLE_CLICK_MS = 2000;
let isPaused = false;
let isFetching = false;
let isRefreshQueued = false;
let lastFetchAt = Date.now();
let stream = null;
let lastEventAt = Date.now();
let isRecovering = false;
let reconnectDelay = 500;

const pad2 = (n) => String(n).padStart(2, "0");

// Shows timestamps in the browser's time zone.
function localizeTimes(page) {
  const zone = page.querySelector("[data-zone]");
  const { timeZone } = Intl.DateTimeFormat().resolvedOptions();
  for (const time of page.querySelectorAll("time[datetime]")) {
    const date = new Date(time.dateTime);
    if (Number.isNaN(date.getTime())) continue;
    // Relative times do not depend on the time zone.
    if (time.dataset.style === "ago") {
      time.title = date.toLocaleString();
      continue;
    }
    const clock = [date.getHours(), date.getMinutes(), date.getSeconds()].map(pad2).join(":");
    const day = [date.getFullYear(), pad2(date.getMonth() + 1), pad2(date.getDate())].join("-");
    const isShort = time.dataset.style === "short" && date.toDateString() === new Date().toDateString();
    time.textContent = isShort ? clock : `${day} ${clock}`;
    if (!zone) time.textContent += ` (${timeZone})`;
    time.title = time.dateTime;
  }
  if (zone) zone.textContent = `Time zone: ${timeZone}`;
  // A time that the user enters is in the zone of the printed ones. A refused form keeps the zone that it had.
  for (const select of page.querySelectorAll("select[name=time_zone]")) {
    const isChosen = !("touched" in select.form.dataset);
    if ([...select.options].some(({ value }) => value === timeZone)) continue;
    select.add(new Option(timeZone, timeZone, isChosen, isChosen));
  }
}

// Gives each cell of a list its column's heading, which narrow screens show above the cell.
function labelCells(page) {
  for (const table of page.querySelectorAll("table.list")) {
    const headings = [...(table.tHead?.rows[0]?.cells ?? [])];
    for (const cell of table.querySelectorAll(":scope > tbody > tr > *")) {
      const heading = headings[cell.cellIndex];
      if (!cell.textContent.trim() && !cell.querySelector("svg, input")) cell.dataset.empty = "";
      else if (heading?.textContent.trim() && !heading.querySelector(".hide") && cell.colSpan === 1) {
        cell.dataset.label = heading.textContent.trim();
      }
    }
  }
}

// Lets the keyboard reach the regions that scroll.
function exposeScrolling() {
  for (const region of main.querySelectorAll(".scroll, .lines, .log")) {
    if (region.scrollWidth > region.clientWidth || region.scrollHeight > region.clientHeight) region.tabIndex = 0;
  }
}

// Runs `update`. If that removes the focused element or reuses it for something else, focuses its successor.
function keepingFocus(update) {
  const focused = document.activeElement;
  const identify = (element) =>
    element.id || element.getAttribute("href") || (element.matches("summary") ? element.textContent : element.className);
  const identity = identify(focused);
  update();
  if (focused === document.body) return;
  const candidates = [focused, ...document.getElementsByTagName(focused.tagName)];
  const successor = candidates.find((element) => element.isConnected && identify(element) === identity);
  (successor ?? (focused.isConnected ? focused : main)).focus({ preventScroll: true });
}

const isInUse = (form) => "touched" in form.dataset || form.contains(document.activeElement);

// Whether the element is or contains a form that the user has edited or focused, or is the result of the last form.
function hasFormInUse(element) {
  if (element.nodeType !== Node.ELEMENT_NODE) return false;
  if (element.id === "result") return true;
  return element.matches("form") ? isInUse(element) : [...element.querySelectorAll("form")].some(isInUse);
}

// Serializes a hidden field, unless its value can change between renders.
const stableField = ({ name, value }) => (/^(word|key|was\..*)$/.test(name) ? "" : `${name}=${value} `);

// Returns a key that identifies a node across renders, or null if the node is matched by position.
function keyOf(node) {
  if (node.nodeType !== Node.ELEMENT_NODE) return null;
  if (node.id) return `#${node.id}`;
  const textOf = (selector) => node.querySelector(selector)?.textContent.trim();
  switch (node.nodeName) {
    case "FORM": {
      const fields = [...node.querySelectorAll("input[type=hidden]")].map(stableField).join("");
      return `form ${node.getAttribute("action")} ${fields}`;
    }
    case "SECTION":
    case "DETAILS":
      return `${node.nodeName} ${textOf("h2, summary")}`;
    case "TR":
      return `row ${textOf("td, th")}`;
    case "P":
      return node.className ? `p ${node.className}` : null;
    default:
      return null;
  }
}

// Patches `current` to match `fresh`, preserving forms in use and open `<details>` elements.
function patch(current, fresh) {
  if (current.isEqualNode(fresh)) return;
  if (current.nodeType !== Node.ELEMENT_NODE) {
    current.nodeValue = fresh.nodeValue;
    return;
  }
  if (current.matches("form, tr") && hasFormInUse(current)) return;
  for (const { name } of [...current.attributes]) {
    if (!fresh.hasAttribute(name) && name !== "open" && name !== "tabindex") current.removeAttribute(name);
  }
  for (const { name, value } of fresh.attributes) {
    if (current.getAttribute(name) !== value) current.setAttribute(name, value);
  }
  const keyed = new Map();
  const unkeyed = [];
  for (const child of current.childNodes) {
    const key = keyOf(child);
    if (key === null) unkeyed.push(child);
    else if (!keyed.has(key)) keyed.set(key, child);
  }
  // Remove obsolete nodes and their trailing whitespace first, so that the others need not move and keep the focus.
  const freshKeys = new Set([...fresh.childNodes].map(keyOf));
  for (const [key, child] of keyed) {
    if (freshKeys.has(key) || hasFormInUse(child)) continue;
    const sibling = child.nextSibling;
    keyed.delete(key);
    child.remove();
    if (unkeyed.includes(sibling) && sibling.nodeType === Node.TEXT_NODE && !sibling.data.trim()) {
      unkeyed.splice(unkeyed.indexOf(sibling), 1);
      sibling.remove();
    }
  }
  let cursor = current.firstChild;
  for (const freshChild of [...fresh.childNodes]) {
    const key = keyOf(freshChild);
    let child = key === null ? unkeyed[0] : keyed.get(key);
    if (child && child.nodeName !== freshChild.nodeName) child = null;
    if (!child) {
      current.insertBefore(freshChild, cursor);
      continue;
    }
    if (key === null) unkeyed.shift();
    else keyed.delete(key);
    // Remove obsolete nodes before the child. Moving the child instead would make it lose the focus.
    while (cursor && cursor !== child && !shouldKeep(cursor, keyed, unkeyed)) cursor = removeAndAdvance(cursor);
    if (cursor === child) cursor = cursor.nextSibling;
    else current.insertBefore(child, cursor);
    patch(child, freshChild);
  }
  while (cursor) cursor = hasFormInUse(cursor) ? cursor.nextSibling : removeAndAdvance(cursor);
}

const shouldKeep = (node, keyed, unkeyed) =>
  hasFormInUse(node) || unkeyed.includes(node) || keyed.get(keyOf(node)) === node;

function removeAndAdvance(node) {
  const next = node.nextSibling;
  node.remove();
  return next;
}

// Whether the log is scrolled to its newest line.
const isAtEnd = (log) => log.scrollHeight - log.scrollTop - log.clientHeight < 40;

// Updates are suspended while the user has paused them, has selected text or has scrolled up in a log.
function isSuspended() {
  const log = main.querySelector(".lines");
  const hasSelection = !getSelection().isCollapsed && main.contains(getSelection().anchorNode);
  return isPaused || hasSelection || (log && !isAtEnd(log));
}

async function refresh() {
  if (isFetching) {
    isRefreshQueued = true;
    return;
  }
  isFetching = true;
  isRefreshQueued = false;
  try {
    const response = await fetch(document.body.dataset.page, { redirect: "manual", signal: AbortSignal.timeout(10000) });
    // The user was signed out or lost access to the page.
    if (response.type === "opaqueredirect" || [401, 403, 404].includes(response.status)) return location.reload();
    if (!response.ok) throw new Error(response.statusText);
    const page = new DOMParser().parseFromString(await response.text(), "text/html");
    localizeTimes(page);
    labelCells(page);
    const log = main.querySelector(".lines");
    const wasAtEnd = log && isAtEnd(log);
    keepingFocus(() => {
      if (!isSuspended()) patch(main, page.querySelector("main"));
      patch(statusBanner, page.querySelector(".strip"));
      patch(clusterStatus, page.querySelector("#cluster"));
    });
    document.title = page.title;
    exposeScrolling();
    if (wasAtEnd) log.scrollTop = log.scrollHeight;
    staleNotice.hidden = true;
  } catch {
    staleNotice.hidden = false;
    setTimeout(refresh, 2000);
  } finally {
    isFetching = false;
    lastFetchAt = Date.now();
    if (isRefreshQueued) refresh();
  }
}

// Resolves to `origin` if the node responds, and rejects otherwise.
async function probe(origin) {
  await fetch(`${origin}/health`, { mode: "no-cors", cache: "no-store", signal: AbortSignal.timeout(2000) });
  return origin;
}

// Handles a silent or broken event stream: reconnects if this node responds, and otherwise fails over to another.
async function recover() {
  if (isRecovering) return;
  isRecovering = true;
  let cooldown = 0;
  try {
    await probe(location.origin);
    const isSilent = Date.now() - lastEventAt > SILENCE_TIMEOUT_MS;
    lastEventAt = Date.now();
    offlineNotice.hidden = true;
    if (isSilent || stream.readyState === EventSource.CLOSED) {
      // If the session has expired, this redirects to the sign-in page.
      await refresh();
      cooldown = reconnectDelay;
      reconnectDelay = Math.min(reconnectDelay * 2, 30000);
      setTimeout(listen, cooldown);
    }
  } catch {
    offlineNotice.hidden = false;
    // Failing over would discard unsaved input.
    const hasUnsavedInput = [...document.querySelectorAll("form")].some((form) => "touched" in form.dataset);
    const origin = hasUnsavedInput ? null : await Promise.any(peerOrigins.map(probe)).catch(() => null);
    if (origin) {
      cooldown = FAILOVER_TIMEOUT_MS;
      location.href = origin + location.pathname + location.search;
    }
  } finally {
    setTimeout(() => (isRecovering = false), cooldown);
  }
}

function listen() {
  stream?.close();
  stream = new EventSource(`/live?after=${statusBanner.dataset.index}`);
  stream.addEventListener("open", () => {
    lastEventAt = Date.now();
    offlineNotice.hidden = true;
  });
  stream.addEventListener("here", (event) => {
    lastEventAt = Date.now();
    reconnectDelay = 500;
    // A failed refresh already has a retry scheduled.
    if (event.data !== statusBanner.dataset.now && staleNotice.hidden) refresh();
  });
  stream.addEventListener("changed", () => {
    lastEventAt = Date.now();
    refresh();
  });
  stream.addEventListener("error", recover);
}

// Counters and log lines are not in the replicated log, so no event reports their changes.
function poll() {
  const interval = Number(main.dataset.every || 0) * 1000;
  if (interval && !isFetching && !document.hidden && Date.now() - lastFetchAt >= interval) refresh();
}

localizeTimes(document);
labelCells(document);
new ResizeObserver(exposeScrolling).observe(main);
const userMenu = document.querySelector(".user-menu");
userMenu?.addEventListener("keydown", (event) => {
  if (event.key !== "Escape") return;
  userMenu.open = false;
  userMenu.querySelector("summary").focus();
});
for (const type of userMenu ? ["focusin", "click"] : []) {
  document.addEventListener(type, (event) => (userMenu.open &&= userMenu.contains(event.target)));
}
// The page may be the response to a form. A reload or a refresh must fetch the page, and not repeat the form.
if (document.body.dataset.page) history.replaceState(null, "", document.body.dataset.page + location.hash);
// The browser drops the response to the first click of a double click, which may carry a new session.
let lastSubmit = {};
document.addEventListener("submit", (event) => {
  if (event.target === lastSubmit.form && event.timeStamp - lastSubmit.at < DOUBLE_CLICK_MS) event.preventDefault();
  else lastSubmit = { form: event.target, at: event.timeStamp };
});
if (main.dataset.live !== undefined) {
  document.addEventListener("input", (event) => {
    const form = event.target.closest("form");
    if (form) form.dataset.touched = "";
  });
  const log = main.querySelector(".lines");
  if (log) log.scrollTop = log.scrollHeight;
  const pauseButton = document.querySelector("#hold");
  pauseButton.hidden = false;
  pauseButton.addEventListener("click", () => {
    isPaused = !isPaused;
    pauseButton.setAttribute("aria-pressed", String(isPaused));
    if (!isPaused) refresh();
  });
  listen();
  window.addEventListener("pagehide", () => stream.close());
  // Reconnect when the page is restored from the back/forward cache.
  window.addEventListener("pageshow", (event) => {
    if (!event.persisted) return;
    listen();
    refresh();
  });
  setInterval(() => Date.now() - lastEventAt > SILENCE_TIMEOUT_MS && recover(), 1000);
  setInterval(poll, 500);
}
