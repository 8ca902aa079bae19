// The application shell: routing, keyboard shortcuts, the theme, and the event stream that updates the current page.

import { escaped, html, nothing, render } from "./text.js";
import { toggleZone, time, zone } from "./format.js";
import { findPage } from "./pages.js";
import { reloadRecords, resetRecords } from "./browse.js";
import { dialog, resetForms, outcome } from "./forms.js";
import { account, login, repeatSignOn } from "./login.js";

const PAGES = { "": "Overview", topics: "Topics", schemas: "Schemas", tables: "Tables", groups: "Groups", nodes: "Nodes", links: "Links", acls: "Access", events: "Events" };
/** The pages that belong to another page's navigation entry. */
const SECTIONS = { users: "acls", quotas: "acls", schema: "schemas" };
const KEYS = { o: "", t: "topics", s: "schemas", b: "tables", g: "groups", n: "nodes", l: "links", a: "acls", u: "users", q: "quotas", e: "events" };
/** The stream counts as disconnected only if it has not reconnected within this time. */
const DISCONNECT_MS = 4000;
const RETRY_MS = 1000;

/** The current route. `data` is null until a new route's first event arrives. */
let current = { segments: [], rest: [], query: new URLSearchParams() };
let data = null, error = null, disconnectedAt = null, source = null, subscribedPath = null, disconnectTimer = null;
/** The responses cached for the current page, by path. */
let cache = new Map();
/** The user's session, or null until the node has responded. */
let session = null, sessionTimer = null;

function parseHash() {
  const [path, query] = location.hash.replace(/^#/, "").split("?");
  const decoded = (part) => {
    try {
      return decodeURIComponent(part);
    } catch {
      return part;
    }
  };
  return { segments: path.split("/").filter(Boolean).map(decoded), query: new URLSearchParams(query) };
}

/** Sends an API request: a POST if there is a body, otherwise a GET. Throws the server's error message. */
async function request(path, body) {
  let response;
  try {
    const headers = { "Content-Type": "application/json", "X-Requested-With": "chronik-console" };
    const change = { method: "POST", headers, body: JSON.stringify(body) };
    response = await fetch(`api/v1/${path}`, body ? change : {});
  } catch {
    throw new Error("Cannot reach this node.");
  }
  const result = await response.json().catch(() => ({ error: `Cannot parse the response (HTTP ${response.status}).` }));
  if (response.status === 401 && session?.user) fetchSession();
  const remedy = /_AUTHORIZATION_FAILED\)?\.$/.test(result.error ?? "") ? " Your user lacks an ACL for this; ask an administrator." : "";
  if (result.error) throw Object.assign(new Error(result.error + remedy), { status: response.status });
  return result;
}

/** Fetches the session. Returns false if the user must log in first. */
async function fetchSession() {
  const previous = session;
  try {
    const fetched = await request("session");
    if (repeatSignOn(fetched)) return false;
    session = fetched;
  } catch (problem) {
    if (!data) error = problem.message;
    session ??= {};
    // Behind a proxy, the next attempt may reach another node.
    clearTimeout(sessionTimer);
    if (session.may_change === undefined || session.needs_login) sessionTimer = setTimeout(fetchSession, RETRY_MS);
  }
  app.mayChange = Boolean(session.may_change);
  // Reload when the user changes, so that the previous user's data is discarded.
  if (previous?.user && previous.user !== session.user) location.reload();
  else if (!previous || previous.needs_login !== session.needs_login) route();
  else draw();
  return !session.needs_login;
}

const app = {
  request,
  fetchSession,
  draw,
  /** Whether the user may make changes. */
  mayChange: false,
  /** Fetches the current page's data again. */
  refresh() {
    cache = new Map();
    reloadRecords();
    draw();
  },
  /** Fetches a path once per page and returns the cached response, which is `{}` while loading. */
  fetchOnce(path) {
    if (!cache.has(path)) {
      cache.set(path, {});
      const currentCache = cache;
      request(path).catch((problem) => ({ error: problem.message, status: problem.status })).then((result) => {
        currentCache.set(path, result);
        draw();
      });
    }
    return cache.get(path);
  },
  /** Like `fetchOnce`, but fetches the path again periodically while the page is open. */
  poll(path, intervalMs = 3000) {
    const cached = this.fetchOnce(path);
    // The first request is still in flight.
    if (Object.keys(cached).length === 0) return cached;
    cached.timer ??= setTimeout(() => {
      if (document.hidden) {
        // The next render restarts the timer.
        cached.timer = null;
        return;
      }
      const currentCache = cache;
      request(path).catch((problem) => ({ ...cached, timer: null, error: problem.message })).then((result) => {
        if (currentCache !== cache || !currentCache.has(path)) return;
        currentCache.set(path, result);
        draw();
      });
    }, intervalMs);
    return cached;
  },
  /** Sets a query parameter in the URL, so that the view can be shared as a link. */
  setParameter: (name, value) => app.setParameters({ [name]: value }),
  setParameters(values) {
    const { query } = parseHash();
    for (const [name, value] of Object.entries(values)) {
      if (value) query.set(name, value);
      else query.delete(name);
    }
    const [path] = location.hash.split("?");
    history.replaceState(null, "", `${path || "#/"}${query.size ? `?${query}` : ""}`);
    route(false);
  },
};

/** Subscribes to the event stream for a page's data. */
function subscribe(want) {
  source?.close();
  source = null;
  subscribedPath = want;
  if (!want || document.hidden) return;
  const stream = new EventSource(`api/v1/live?want=${encodeURIComponent(want)}`);
  source = stream;
  stream.onmessage = (event) => {
    if (stream !== source) return;
    const result = JSON.parse(event.data);
    clearTimeout(disconnectTimer);
    [disconnectTimer, disconnectedAt] = [null, null];
    // On an error, keep showing the last data.
    if (result.error) error = result.error;
    else [data, error] = [result, null];
    draw();
  };
  stream.onerror = () => {
    if (stream !== source) return;
    // The stream also ends when the session expires.
    fetchSession();
    disconnectTimer ??= setTimeout(() => {
      disconnectedAt ??= new Date().toISOString();
      draw();
    }, DISCONNECT_MS);
    // The browser does not reconnect after an error response.
    if (stream.readyState === EventSource.CLOSED) setTimeout(() => stream === source && subscribe(subscribedPath), DISCONNECT_MS);
  };
}

function route(isNew = true) {
  const { segments, query } = parseHash();
  const [page, rest] = findPage(segments);
  const want = session && !session.needs_login ? page?.dataPath(rest, query) : undefined;
  current = { segments, query, page, rest };
  if (isNew) {
    cache = new Map();
    resetForms();
    if (segments[0] !== "topics" || segments.length < 2) resetRecords();
  }
  if (want !== subscribedPath || !source) {
    if (want?.split("?")[0] !== subscribedPath?.split("?")[0]) [data, error] = [null, null];
    subscribe(want);
  }
  document.title = `${session?.needs_login ? "Log in" : page ? escaped(page.title(rest)) : "Page not found"} · Chronik`;
  draw();
}

function status() {
  if (disconnectedAt) return html`<span class="live lost" role="status">disconnected since ${time(disconnectedAt).slice(0, 8)}</span>`;
  if (!data) return nothing;
  return html`<span class="live" role="status">live${data.node === null ? "" : `, via node ${data.node}`}</span>`;
}

/** Explains why the buttons that change something are hidden. */
function readOnlyLabel() {
  if (session.needs_login || session.may_change !== false) return nothing;
  const setting = html`<code>CHRONIK_CONSOLE=write</code>`;
  const remedy = session.is_writable ? html`This node has ${setting}, but changes require the link with the key from its startup message.`
    : data?.node === null ? html`To make changes, use the console of a Chronik node that has ${setting}.`
    : html`To make changes, start the node with ${setting}.`;
  return html`<p class="mode"><span class="tag">read-only</span> ${remedy}</p>`;
}

function content(page, rest, query) {
  if (session.needs_login) return login(app, session);
  if (!page) return html`<h1>Page not found</h1><p class="sub"><a href="#/">Overview</a></p>`;
  const problem = error ?? data?.trouble;
  const notice = problem ? html`<p class="panel notice" role="alert">${problem}${data ? ` Showing data from ${time(data.at)} ${zone()}.` : ""}</p>` : nothing;
  const stale = data?.stale_warning ? html`<p class="panel notice" role="alert">Warning: ${data.stale_warning}. <a href="#/">Overview</a></p>` : nothing;
  return html`${notice}${stale}${outcome()}${data ? page.draw(data, app, rest, query) : problem ? nothing : html`<p class="sub">Loading…</p>`}`;
}

function draw() {
  if (!session) return;
  const { segments, query, page, rest } = current;
  render(html`<a class="skip" href=${location.hash || "#/"} @click=${(event) => {
      event.preventDefault();
      document.querySelector("main").focus();
    }}>Skip to content</a>
    <header><a class="brand" href="#/">Chronik</a>
      ${session.needs_login ? nothing : html`<nav aria-label="Pages">${Object.entries(PAGES).map(([key, text]) => html`<a href="#/${key}" aria-current=${key === (SECTIONS[segments[0]] ?? segments[0] ?? "") ? "page" : nothing}>${text}</a>`)}</nav>`}
      <div class="right">${status()}${account(app, session)}
        <button class="icon" aria-label="Toggle dark mode" @click=${() => theme(document.documentElement.dataset.theme === "dark" ? "light" : "dark", true)}>◐</button>
        <button class="icon" aria-label="Keyboard shortcuts" @click=${help}>?</button></div></header>${readOnlyLabel()}
    <main tabindex="-1" class=${disconnectedAt || error ? "stale" : ""}>${content(page, rest, query)}</main>
    <dialog id="help" aria-labelledby="keys"><h1 id="keys">Keyboard shortcuts</h1><dl>
      <dt><kbd>/</kbd></dt><dd>search or filter</dd><dt><kbd>j</kbd> <kbd>k</kbd></dt><dd>next and previous row; <kbd>Enter</kbd> opens it</dd>
      <dt><kbd>g</kbd></dt><dd>then <kbd>o</kbd> overview, <kbd>t</kbd> topics, <kbd>s</kbd> schemas, <kbd>b</kbd> tables, <kbd>g</kbd> groups, <kbd>n</kbd> nodes, <kbd>l</kbd> links, <kbd>a</kbd> ACLs, <kbd>u</kbd> users, <kbd>q</kbd> quotas, <kbd>e</kbd> events</dd>
      <dt><kbd>z</kbd></dt><dd>switch between UTC and local time (currently ${zone()})</dd></dl>
      <form method="dialog"><button>Close</button></form></dialog>${dialog(app)}`, document.body);
}

const help = () => document.querySelector("#help").showModal();

function theme(name, isChosen = false) {
  document.documentElement.dataset.theme = name;
  if (!isChosen) return;
  try {
    localStorage.setItem("theme", name);
  } catch {
    // Without storage, the choice lasts until the page is closed.
  }
}

function chosenTheme() {
  try {
    return localStorage.getItem("theme");
  } catch {
    return null;
  }
}

let previousKey = "";
addEventListener("keydown", (event) => {
  if (event.target.matches("input, select, textarea")) {
    if (event.key === "Escape") event.target.blur();
    return;
  }
  if (event.ctrlKey || event.metaKey || event.altKey) return;
  const to = previousKey === "g" ? KEYS[event.key] : undefined;
  previousKey = previousKey === "g" ? "" : event.key;
  if (to !== undefined) location.hash = `#/${to}`;
  else if (event.key === "/") {
    event.preventDefault();
    document.querySelector("main input[type=search]")?.focus();
  } else if (event.key === "?") help();
  else if (event.key === "z") {
    toggleZone();
    draw();
  } else if (event.key === "j" || event.key === "k") {
    const rows = [...document.querySelectorAll("main tbody tr")].map((row) => row.querySelector("button, a")).filter(Boolean);
    const at = rows.findIndex((link) => link.closest("tr") === document.activeElement?.closest("tr"));
    rows[Math.max(0, Math.min(rows.length - 1, at + (event.key === "j" ? 1 : -1)))]?.focus();
  }
});

addEventListener("hashchange", () => {
  route();
  document.querySelector("main")?.focus({ preventScroll: true });
  scrollTo(0, 0);
});
document.addEventListener("visibilitychange", () => subscribe(subscribedPath));
addEventListener("resize", draw);
const dark = matchMedia("(prefers-color-scheme: dark)");
dark.addEventListener("change", () => chosenTheme() ?? theme(dark.matches ? "dark" : "light"));
theme(chosenTheme() ?? (dark.matches ? "dark" : "light"));
fetchSession();
