// The records of a topic: a page of them, one that is opened, and what comes while somebody follows.

import { html, nothing } from "./vendor/lit-html.js";
import { command, link, word } from "./parts.js";
import { button } from "./forms.js";
import { count, counted, dump, hexOf, laidOut, size, time, typedTime, zone } from "./format.js";

/** Rows that a page holds at most while it follows. */
const ROWS_MAX = 500;
/** Records that are added at one look while following; the others are counted. */
const AT_ONCE = 20;
const LOOK_MS = 1000;

/** What is on the page, for one address. */
let state = { address: null };

const place = (record) => `${record.partition}:${record.offset}`;

/** Asks for records; a newer question makes an older one void. */
async function ask(app, topic, parameters) {
  const mine = state;
  const query = new URLSearchParams(Object.entries(parameters).filter(([, value]) => value));
  const answer = await app.ask(`topics/${encodeURIComponent(topic)}/records?${query}`);
  return mine === state ? answer : null;
}

const asked = (query) => ({ partition: query.get("partition"), from: query.get("from"), filter: query.get("filter") });

async function load(app, topic, query, cursor) {
  const mine = state;
  mine.isLoading = true;
  app.draw();
  try {
    const answer = await ask(app, topic, { ...asked(query), cursor });
    if (!answer) return;
    mine.records.push(...answer.records);
    mine.looked += answer.looked_through;
    mine.left = answer.offsets_before - answer.looked_through;
    Object.assign(mine, { cursor: answer.cursor, isEnd: answer.is_end, missing: answer.missing_partitions, error: null });
    mine.end ??= answer.end;
    // Who comes by the address of one record wants to see it.
    const [first] = mine.records;
    if (!cursor && first && query.get("partition") && String(first.offset) === query.get("from")) open(app, topic, first);
  } catch (error) {
    if (mine === state) mine.error = error.message;
  } finally {
    mine.isLoading = false;
    if (mine === state) app.draw();
  }
}

async function follow(app, topic, query) {
  const mine = state;
  while (mine === state && mine.isFollowing) {
    if (!document.hidden) {
      try {
        const answer = await ask(app, topic, { ...asked(query), from: "newest", after: mine.end, limit: AT_ONCE });
        if (!answer) return;
        mine.end = answer.end;
        mine.skipped += Math.max(0, answer.offsets_before - (answer.is_end ? answer.looked_through : answer.records.length));
        mine.records = [...answer.records, ...mine.records].slice(0, ROWS_MAX);
        mine.error = null;
      } catch (error) {
        mine.error = error.message;
      }
      if (mine === state) app.draw();
    }
    await new Promise((done) => setTimeout(done, LOOK_MS));
  }
}

async function open(app, topic, record) {
  const key = place(record);
  if (state.opened.delete(key)) return app.draw();
  state.opened.set(key, { record });
  app.draw();
  if (![record.key, record.value].some((part) => part?.is_cut)) return;
  const mine = state;
  try {
    const whole = await app.ask(`topics/${encodeURIComponent(topic)}/records/${record.partition}/${record.offset}`);
    if (mine.opened.has(key)) mine.opened.set(key, { record: whole });
  } catch (error) {
    if (mine.opened.has(key)) mine.opened.set(key, { record, error: error.message });
  }
  if (mine === state) app.draw();
}

/** A key or value in a line: null, empty and binary are marked, and text is as it is. */
function short(part) {
  if (part === null) return html`<span class="kind">null</span>`;
  if (part === "") return html`<span class="kind">empty</span>`;
  if (typeof part === "string") return part.slice(0, 400);
  if (part.hex !== undefined) return html`<span class="kind">${size(part.size_bytes)} binary</span> ${part.hex.slice(0, 64)}`;
  return html`${part.text.slice(0, 400)} <span class="kind">${size(part.size_bytes)}</span>`;
}

const isJson = (text) => {
  try {
    return /^\s*[[{]/.test(text) && typeof JSON.parse(text) === "object";
  } catch {
    return false;
  }
};

function detail(app, topic, { record, error }, forms) {
  const key = place(record);
  const { value } = record;
  const text = typeof value === "string" ? value : value?.text;
  const base = `api/v1/topics/${encodeURIComponent(topic)}/records/${record.partition}/${record.offset}`;
  const choices = [...(text && !value.is_cut && isJson(text) ? ["JSON"] : []), ...(text === undefined ? [] : ["text"]), "hex"];
  const form = choices.includes(forms.get(key)) ? forms.get(key) : choices[0];
  const choose = (name) => (event) => {
    event.preventDefault();
    forms.set(key, name);
    app.draw();
  };
  const shown = () => {
    if (value === null) return html`<span class="kind">null: it deletes this key from a compacted topic</span>`;
    if (value === "") return html`<span class="kind">empty</span>`;
    if (form === "JSON") return laidOut(text);
    return form === "text" ? text : dump(value.hex ?? hexOf(text));
  };
  const headers = record.headers ?? [];
  return html`<div class="detail"><div><pre class="scroll" tabindex="0" aria-label="Value">${shown()}</pre>
      ${value?.is_cut ? html`<p class="muted">This is the beginning. The whole value has ${size(value.size_bytes)}: <a href="${base}/value" download>download it</a>.</p>` : nothing}
      ${error ? html`<p class="bad">${error}</p>` : nothing}</div>
    <dl><dt>Key</dt><dd class="mono">${short(record.key)}</dd>
      <dt>Headers</dt>${headers.length ? headers.map(([name, part]) => html`<dd class="mono">${short(name)}: ${short(part)}</dd>`) : html`<dd>none</dd>`}
      <dt>Size</dt><dd>${size(record.size_bytes)}</dd>
      <dt>Show as</dt><dd class="choices">${value ? choices.map((name) => html`<a href=${location.hash} aria-current=${name === form ? "true" : nothing} @click=${choose(name)}>${name}</a>`) : nothing}
        <a href="${base}/value" download>download</a></dd>
      <dt>Address</dt><dd><a href="${link("topics", topic, "messages")}?partition=${record.partition}&from=${record.offset}">this record and those behind it</a></dd></dl></div>`;
}

const STARTS = [
  ["newest", "newest first"],
  ["start", "from the beginning"],
  ["offset", "from an offset…"],
  ["time", "from a time…"],
  ["group", "where a group stands…"],
];

const kindOf = (from) =>
  !from || from === "newest" ? "newest" : from === "start" ? "start" : from.startsWith("group:") ? "group" : /^\d+$/.test(from) ? "offset" : "time";

function tools(app, topic, data, query) {
  const kind = state.kind ?? kindOf(query.get("from"));
  const change = (name) => (event) => app.change(name, event.target.value.trim());
  const start = (event) => {
    const chosen = event.target.value;
    // An offset, a time and a group are read once they are given.
    state.kind = ["newest", "start"].includes(chosen) ? null : chosen;
    if (state.kind) app.draw();
    else app.change("from", chosen === "newest" ? "" : chosen);
  };
  const from = query.get("from") ?? "";
  const given = kindOf(from) === kind ? from.replace(/^group:/, "") : "";
  const [hint, label] = { offset: ["5193", "Offset"], time: [`2h, or 21:30 ${zone()}`, `Time, ${zone()}`] }[kind] ?? [];
  return html`<div class="tools">
    <select aria-label="Partition" @change=${change("partition")}>
      <option value="" ?selected=${!query.get("partition")}>all partitions</option>
      ${data.partitions.map(({ partition }) => html`<option value=${partition} ?selected=${query.get("partition") === String(partition)}>partition ${partition}</option>`)}</select>
    <select aria-label="Where to begin" @change=${start}>${STARTS.map(([value, text]) => html`<option value=${value} ?selected=${value === kind}>${text}</option>`)}</select>
    ${hint ? html`<input type="text" aria-label=${label} placeholder=${hint} .value=${given} @change=${(event) => app.change("from", typedTime(event.target.value.trim()))}>` : nothing}
    ${kind === "group" ? html`<select aria-label="Group" @change=${(event) => app.change("from", `group:${event.target.value}`)}>
      <option value="" ?selected=${!given}>choose a group</option>
      ${data.groups.map(({ group }) => html`<option value=${group} ?selected=${group === given}>${group}</option>`)}</select>` : nothing}
    <input type="search" aria-label="Filter" placeholder='Filter: some text, key:c-410, $.state = "paid", header:trace   /' .value=${query.get("filter") ?? ""} @change=${change("filter")}>
    ${kind === "newest" ? html`<button aria-pressed=${state.isFollowing ? "true" : "false"} @click=${() => {
      state.isFollowing = !state.isFollowing;
      if (state.isFollowing) follow(app, topic, query);
      app.draw();
    }}>${state.isFollowing ? "■ Stop" : "▶ Follow"}</button>` : nothing}
    ${button(app, "Write…", {
      title: `Write a record to ${topic}`, path: `topics/${encodeURIComponent(topic)}/records`, verb: "Write",
      fields: [{ name: "key", label: "Key", hint: "none" }, { name: "value", label: "Value", type: "textarea", value: "" },
        { name: "isTombstone", label: "Null instead of a value: it deletes the key from a compacted topic", type: "checkbox" }],
      body: ({ key, value, isTombstone }) => ({ key: key || null, value: isTombstone ? null : value }),
    })}</div>`;
}

/** The records of a topic, for the parameters in the address. */
export function messages(app, topic, data, query) {
  const address = `${topic}?${query}`;
  if (state.address !== address) {
    state = { address, records: [], opened: new Map(), forms: new Map(), looked: 0, skipped: 0, kind: null, isFollowing: false };
    // Drawing goes on when the answer is there.
    queueMicrotask(() => load(app, topic, query));
  }
  const { records, opened, forms, isLoading, isEnd, error } = state;
  const toggle = (record) => (event) => {
    if (!event.target.closest("a")) open(app, topic, record);
  };
  const rows = records.map((record) => {
    const isOpen = opened.has(place(record));
    return html`<tr class="row" @click=${toggle(record)}>
        <td class="mono"><button class="plain" aria-expanded=${isOpen ? "true" : "false"} aria-label="${time(record.time)}, record ${record.offset} of partition ${record.partition}">${time(record.time)}</button></td>
        <td class="n mono wide">${record.partition}</td>
        <td class="n mono"><a href="${link("topics", topic, "messages")}?partition=${record.partition}&from=${record.offset}">${record.offset}</a></td>
        <td class="mono">${short(record.key)}</td><td class="mono">${short(record.value)}</td></tr>
      ${isOpen ? html`<tr class="open"><td colspan=${innerWidth > 760 ? 5 : 4}>${detail(app, topic, opened.get(place(record)), forms)}</td></tr>` : nothing}`;
  });
  const empty = query.get("filter")
    ? "No record matches the filter so far."
    : html`There are no records here. <code>echo hello | chronik produce ${word(topic)}</code> writes one.`;
  const saving = new URLSearchParams([...Object.entries(asked(query)).filter(([, value]) => value), ["limit", "500"], ["save", "1"]]);
  const line = ["chronik consume", word(topic), ...(query.get("partition") ? ["-p", query.get("partition")] : []),
    ...(query.get("from") && kindOf(query.get("from")) !== "group" ? ["--from", word(query.get("from"))] : []), ...(state.isFollowing ? ["-F"] : [])];
  return html`${tools(app, topic, data, query)}
    ${error ? html`<p class="panel notice" role="alert">${error}</p>` : nothing}
    ${state.missing?.length ? html`<p class="panel notice">Without partition ${state.missing.join(", ")}: no leader answers.</p>` : nothing}
    ${records.length ? html`<div class="panel scroll" tabindex="0" role="region" aria-label="Records"><table class="records">
        <thead><tr><th scope="col" class="time">Time, ${zone()}</th><th scope="col" class="part n wide">Partition</th><th scope="col" class="off n">Offset</th><th scope="col" class="key">Key</th><th scope="col">Value</th></tr></thead>
        <tbody>${rows}</tbody></table></div>`
      : isLoading ? html`<p class="panel empty">Reading…</p>` : error ? nothing : html`<p class="panel empty">${empty}</p>`}
    <p class="more" aria-live="polite">${state.skipped ? html`${counted(state.skipped, "record")} came too fast to be shown.` : nothing}
      ${!state.isFollowing && !isEnd && !error && state.cursor !== undefined
        ? html`Looked through ${count(state.looked)}, ${count(Math.max(0, state.left))} to go.
          <button ?disabled=${isLoading} @click=${() => load(app, topic, query, state.cursor)}>${isLoading ? "Reading…" : "Go on"}</button>`
        : isEnd && records.length ? "That is all." : nothing}
      ${records.length ? html`<a href="api/v1/topics/${encodeURIComponent(topic)}/records?${saving}" download title="One a line, as chronik produce --format json takes them">Save up to 500</a>` : nothing}</p>
    ${command(line.join(" "))}`;
}

/** Has the records read again that are on the page. */
export const reload = () => {
  if (!state.isFollowing) state = { address: null };
};

/** Ends what runs for a page that is left. */
export const leave = () => {
  state = { address: null };
};
