// The frame around the pages: addresses, keys, light and dark, and the stream over which a page hears of changes.

import { html, nothing, render } from "./vendor/lit-html.js";
import { changeZone, time, zone } from "./format.js";
import { find } from "./pages.js";
import { leave, reload } from "./browse.js";
import { dialog, forget, outcome } from "./forms.js";
import { account, login } from "./login.js";

const PAGES = { "": "Overview", topics: "Topics", groups: "Groups", nodes: "Nodes", events: "Events" };
const KEYS = { o: "", t: "topics", g: "groups", n: "nodes", e: "events" };
/** A stream that is taken up again sooner has not been lost. */
const LOST_MS = 4000;

/** The page that is open: an address that has just been changed has no data yet. */
let current = { segments: [], rest: [], query: new URLSearchParams() };
let data = null, error = null, lostAt = null, source = null, wanted = null, lostTimer = null;
/** Answers that are read once for a page, by their paths. */
let answers = new Map();
/** Who the visitor is, once the node has said so. */
let session = null;

function address() {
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

/** One answer of the server, or an error with its reason. With a body it is a change. */
async function ask(path, body) {
  let response;
  try {
    const change = { method: "POST", headers: { "Content-Type": "application/json" }, body: JSON.stringify(body) };
    response = await fetch(`api/v1/${path}`, body ? change : {});
  } catch {
    throw new Error("This node does not answer.");
  }
  const answer = await response.json().catch(() => ({ error: `The answer ${response.status} cannot be read.` }));
  if (response.status === 401 && session?.user) askSession();
  if (answer.error) throw new Error(answer.error);
  return answer;
}

/** Asks who the visitor is, and says whether the pages are open. */
async function askSession() {
  const before = session;
  try {
    session = await ask("session");
  } catch (problem) {
    if (!data) error = problem.message;
    session ??= {};
  }
  app.mayChange = Boolean(session.may_change);
  // Nothing that one user has seen stays in the page for the next.
  if (before?.user && before.user !== session.user) location.reload();
  else if (!before || before.needs_login !== session.needs_login) route();
  else draw();
  return !session.needs_login;
}

const app = {
  ask,
  askSession,
  draw,
  /** Whether this visitor may ask for changes. */
  mayChange: false,
  /** Has everything read again that is on the page. */
  refresh() {
    answers = new Map();
    reload();
    draw();
  },
  /** Something that does not change while a page is open. */
  once(path) {
    if (!answers.has(path)) {
      answers.set(path, {});
      const mine = answers;
      ask(path).catch((problem) => ({ error: problem.message })).then((answer) => {
        mine.set(path, answer);
        draw();
      });
    }
    return answers.get(path);
  },
  /** Something that is read again while a page is open. */
  again(path, pauseMs = 3000) {
    const known = this.once(path);
    // The first answer is on its way.
    if (Object.keys(known).length === 0) return known;
    known.timer ??= setTimeout(() => {
      if (document.hidden) {
        // The next drawing asks again.
        known.timer = null;
        return;
      }
      const mine = answers;
      ask(path).catch((problem) => ({ ...known, timer: null, error: problem.message })).then((answer) => {
        if (mine !== answers || !mine.has(path)) return;
        mine.set(path, answer);
        draw();
      });
    }, pauseMs);
    return known;
  },
  /** Changes a parameter of the address, which is what another person opens. */
  change(name, value) {
    const { query } = address();
    if (value) query.set(name, value);
    else query.delete(name);
    const [path] = location.hash.split("?");
    history.replaceState(null, "", `${path || "#/"}${query.size ? `?${query}` : ""}`);
    route(false);
  },
};

/** Hears of what the page needs, from now on. */
function listen(want) {
  source?.close();
  source = null;
  wanted = want;
  if (!want || document.hidden) return;
  const stream = new EventSource(`api/v1/live?want=${encodeURIComponent(want)}`);
  source = stream;
  stream.onmessage = (event) => {
    if (stream !== source) return;
    const answer = JSON.parse(event.data);
    clearTimeout(lostTimer);
    [lostTimer, lostAt] = [null, null];
    // What was seen last stays on the page when there is nothing newer.
    if (answer.error) error = answer.error;
    else [data, error] = [answer, null];
    draw();
  };
  stream.onerror = () => {
    if (stream !== source) return;
    // A stream ends with its session.
    askSession();
    lostTimer ??= setTimeout(() => {
      lostAt ??= new Date().toISOString();
      draw();
    }, LOST_MS);
    // A browser gives up where the server refuses.
    if (stream.readyState === EventSource.CLOSED) setTimeout(() => stream === source && listen(wanted), LOST_MS);
  };
}

function route(isNew = true) {
  const { segments, query } = address();
  const [page, rest] = find(segments);
  const want = session && !session.needs_login ? page?.want(rest, query) : undefined;
  current = { segments, query, page, rest };
  if (isNew) {
    answers = new Map();
    forget();
    if (segments[0] !== "topics" || segments.length < 2) leave();
  }
  if (want !== wanted || !source) {
    if (want?.split("?")[0] !== wanted?.split("?")[0]) [data, error] = [null, null];
    listen(want);
  }
  document.title = `${session?.needs_login ? "Log in" : page ? page.title(rest) : "No such page"} · Chronik`;
  draw();
}

function status() {
  if (lostAt) return html`<span class="live lost" role="status">lost since ${time(lostAt).slice(0, 8)}</span>`;
  if (!data) return nothing;
  return html`<span class="live" role="status">live${data.node === null ? "" : `, by node ${data.node}`}</span>`;
}

function content(page, rest, query) {
  if (session.needs_login) return login(app, session);
  if (!page) return html`<h1>There is no such page</h1><p class="sub"><a href="#/">Overview</a></p>`;
  const trouble = error ?? data?.trouble;
  const notice = trouble ? html`<p class="panel notice" role="alert">${trouble}${data ? ` What is shown is of ${time(data.at)} ${zone()}.` : ""}</p>` : nothing;
  return html`${notice}${outcome()}${data ? page.draw(data, app, rest, query) : trouble ? nothing : html`<p class="sub">Asking the cluster…</p>`}`;
}

function draw() {
  if (!session) return;
  const { segments, query, page, rest } = current;
  render(html`<a class="skip" href=${location.hash || "#/"} @click=${(event) => {
      event.preventDefault();
      document.querySelector("main").focus();
    }}>Skip to content</a>
    <header><a class="brand" href="#/">Chronik</a>
      ${session.needs_login ? nothing : html`<nav aria-label="Pages">${Object.entries(PAGES).map(([key, text]) => html`<a href="#/${key}" aria-current=${key === (segments[0] ?? "") ? "page" : nothing}>${text}</a>`)}</nav>`}
      <div class="right">${status()}${account(app, session)}
        <button class="icon" aria-label="Light or dark" @click=${() => theme(document.documentElement.dataset.theme === "dark" ? "light" : "dark", true)}>◐</button>
        <button class="icon" aria-label="Keys" @click=${help}>?</button></div></header>
    <main tabindex="-1" class=${lostAt || error ? "stale" : ""}>${content(page, rest, query)}</main>
    <dialog id="help" aria-labelledby="keys"><h1 id="keys">Keys</h1><dl>
      <dt><kbd>/</kbd></dt><dd>search or filter</dd><dt><kbd>j</kbd> <kbd>k</kbd></dt><dd>next and previous row; <kbd>Enter</kbd> opens it</dd>
      <dt><kbd>g</kbd></dt><dd>then <kbd>o</kbd> overview, <kbd>t</kbd> topics, <kbd>g</kbd> groups, <kbd>n</kbd> nodes, <kbd>e</kbd> events</dd>
      <dt><kbd>z</kbd></dt><dd>times in UTC or in the zone of this browser: now ${zone()}</dd></dl>
      <form method="dialog"><button>Close</button></form></dialog>${dialog(app)}`, document.body);
}

const help = () => document.querySelector("#help").showModal();

function theme(name, isChosen = false) {
  document.documentElement.dataset.theme = name;
  if (!isChosen) return;
  try {
    localStorage.setItem("theme", name);
  } catch {
    // It holds until the page is closed.
  }
}

function chosenTheme() {
  try {
    return localStorage.getItem("theme");
  } catch {
    return null;
  }
}

let before = "";
addEventListener("keydown", (event) => {
  if (event.target.matches("input, select, textarea")) {
    if (event.key === "Escape") event.target.blur();
    return;
  }
  if (event.ctrlKey || event.metaKey || event.altKey) return;
  const to = before === "g" ? KEYS[event.key] : undefined;
  before = before === "g" ? "" : event.key;
  if (to !== undefined) location.hash = `#/${to}`;
  else if (event.key === "/") {
    event.preventDefault();
    document.querySelector("main input[type=search]")?.focus();
  } else if (event.key === "?") help();
  else if (event.key === "z") {
    changeZone();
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
document.addEventListener("visibilitychange", () => listen(wanted));
addEventListener("resize", draw);
const dark = matchMedia("(prefers-color-scheme: dark)");
dark.addEventListener("change", () => chosenTheme() ?? theme(dark.matches ? "dark" : "light"));
theme(chosenTheme() ?? (dark.matches ? "dark" : "light"));
askSession();
