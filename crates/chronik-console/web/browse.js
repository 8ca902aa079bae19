// The record browser: paging, the detail view of a record, and following new records.

import { html, nothing } from "./text.js";
import { command, link, shellQuote, warned } from "./parts.js";
import { resendButton, writeButton } from "./write.js";
import { replayButton } from "./replay.js";
import { FORMATS, SCHEMA_TYPES, decode, isBinary, isLong, preview, previewOf, schemaLink, schemaOf, toHex, toText, whole } from "./bytes.js";
import { count, counted, hexDump, isJson, prettyJson, size, time, enteredTimeToUtc, zone } from "./format.js";

/** The maximum number of rows while following. */
const ROWS_MAX = 500;
/** The maximum number of records added per poll while following. The rest are only counted. */
const RECORDS_PER_POLL = 20;
const POLL_MS = 1000;
/** The number of matches after which a search pauses. */
const MATCHES_PER_SEARCH = 50;

/** The browser's state for the current topic and query. */
let state = { address: null };

const recordId = (record) => `${record.partition}:${record.offset}`;

/** Fetches records. Returns null if the user has navigated away in the meantime. */
async function fetchRecords(app, topic, parameters) {
  const current = state;
  const query = new URLSearchParams(Object.entries(parameters).filter(([, value]) => value));
  const response = await app.request(`topics/${encodeURIComponent(topic)}/records?${query}`);
  return current === state ? response : null;
}

const queryParameters = (query) => ({ partition: query.get("partition"), from: query.get("from"), filter: query.get("filter"), isolation: query.get("isolation") });
const UNCOMMITTED = "read_uncommitted";
/** The query for a single record. A listed record can always be read at this level. */
const LISTED = `?isolation=${UNCOMMITTED}`;

const recordLink = (topic, { partition, offset }, query) =>
  `${link("topics", topic, "messages")}?partition=${partition}&from=${offset}${query.get("isolation") === UNCOMMITTED ? `&isolation=${UNCOMMITTED}` : ""}`;

/** Saves a link's file, or shows why the node refuses it. A browser would report only that the download failed. */
const download = (app, topic) => async (event) => {
  event.preventDefault();
  const current = state;
  try {
    const response = await fetch(event.target.href);
    if (!response.ok) throw new Error((await response.json()).error);
    const href = URL.createObjectURL(await response.blob());
    Object.assign(document.createElement("a"), { href, download: `${topic}.jsonl` }).click();
    URL.revokeObjectURL(href);
    current.downloadError = null;
  } catch (error) {
    current.downloadError = error.message;
  }
  app.draw();
};

function addPage(app, topic, query, response) {
  const isFirst = state.cursor === undefined;
  state.records.push(...response.records);
  // Newest first, the node reads some records twice, so its count of records is no measure of progress.
  state.scanned += response.offsets_before - response.offsets_after;
  state.undecoded ??= response.undecoded;
  state.unread ??= response.unread_originals;
  Object.assign(state, { cursor: response.cursor, left: response.offsets_after, isEnd: response.is_end, hint: response.filter_hint });
  // What an earlier page has omitted stays omitted.
  state.missing = [...new Set([...state.missing ?? [], ...response.missing_partitions])];
  if (isFirst || kindOf(query.get("from")) !== "newest") state.heldBack = response.held_back;
  state.end ??= response.end;
  // If the URL links to a specific record, expand it.
  const [first] = state.records;
  if (isFirst && first && query.get("partition") && String(first.offset) === query.get("from")) open(app, topic, first);
}

/** Loads the next page. A search repeats that until it has enough matches, reaches the end, or is stopped. */
async function load(app, topic, query) {
  const current = state, loading = (state.loading = {});
  const isWanted = () => current === state && current.loading === loading;
  const wanted = current.records.length + MATCHES_PER_SEARCH;
  current.error = null;
  try {
    do {
      app.draw();
      const response = await fetchRecords(app, topic, { ...queryParameters(query), cursor: current.cursor, limit: wanted - current.records.length });
      if (!isWanted()) return;
      const hasAdvanced = response.cursor !== current.cursor;
      addPage(app, topic, query, response);
      if (!hasAdvanced) break;
    } while (query.get("filter") && !current.isEnd && current.records.length < wanted);
  } catch (error) {
    if (!isWanted()) return;
    current.error = error.message;
  }
  current.loading = null;
  app.draw();
}

async function follow(app, topic, query) {
  const current = state;
  while (current === state && current.isFollowing) {
    if (!document.hidden) {
      try {
        const response = await fetchRecords(app, topic, { ...queryParameters(query), from: "newest", after: current.end, limit: RECORDS_PER_POLL });
        if (!response) return;
        Object.assign(current, { end: response.end, heldBack: response.held_back, missing: response.missing_partitions });
        current.undecoded ??= response.undecoded;
        current.unread ??= response.unread_originals;
        current.skipped += Math.max(0, response.offsets_before - (response.is_end ? response.looked_through : response.records.length));
        current.hasDropped ||= response.records.length + current.records.length > ROWS_MAX;
        current.records = [...response.records, ...current.records].slice(0, ROWS_MAX);
        current.error = null;
      } catch (error) {
        current.error = error.message;
      }
      if (current === state) app.draw();
    }
    await new Promise((done) => setTimeout(done, POLL_MS));
  }
}

async function open(app, topic, record) {
  const key = recordId(record);
  if (state.opened.delete(key)) return app.draw();
  const parts = [record, record.original ?? {}].flatMap((it) => [it.key, it.value, it.key_schema?.decoded, it.value_schema?.decoded, ...(it.headers ?? []).flat()]);
  const isLoading = Boolean(record.original_error) || parts.some((part) => part?.is_cut);
  state.opened.set(key, { record, isLoading });
  app.draw();
  if (!isLoading) return;
  const current = state;
  try {
    const full = await app.request(`topics/${encodeURIComponent(topic)}/records/${record.partition}/${record.offset}${LISTED}`);
    if (current.opened.has(key)) current.opened.set(key, { record: full });
  } catch (error) {
    if (current.opened.has(key)) current.opened.set(key, { record, error: error.message });
  }
  if (current === state) app.draw();
}

/** Renders which schema a key or value names, and why it could not be decoded. */
const schemaEntry = (title, schema) => (schema ? html`<dt>${title}</dt>
  <dd>${schemaLink(schema, `${schema.format ? `${SCHEMA_TYPES[schema.format]}, ` : ""}${schema.guid ? "GUID" : "id"} ${schema.id ?? schema.guid}`)}</dd>
  ${schema.error ? html`<dd>${warned(`Not decoded: ${schema.error}.`)}</dd>` : nothing}` : nothing);

/** Returns what is shown of a record. That of a dead letter is its original, with the headers of both. */
function shownRecord(topic, stored) {
  if (!stored.original) return { topic, ...stored };
  const own = stored.original.headers ?? [], known = new Set(own.map((header) => JSON.stringify(header)));
  return { ...stored.original, headers: [...own, ...stored.headers.filter((header) => !known.has(JSON.stringify(header)))] };
}

/** Whether a dead letter has neither a copy of its record nor a readable original. */
const lacksRecord = ({ original_error: error, value }) => Boolean(error) && !value;

function detail(app, topic, { record: stored, error, isLoading }, formats, query) {
  const key = recordId(stored), record = shownRecord(topic, stored);
  const { value } = record;
  const decoded = record.value_schema?.decoded;
  const schema = schemaOf(value);
  // The payload of a JSON Schema value is text.
  const text = value ? toText(schema && !isBinary(schema.payload) ? schema.payload : value) : "";
  const base = `api/v1/topics/${encodeURIComponent(record.topic)}/records/${record.partition}/${record.offset}`;
  const raw = value ? [...(!decoded && !value.is_cut && isJson(text) ? ["JSON"] : []), ...(isBinary(value) ? ["hex", "text"] : ["text", "hex"]),
    ...["integer", "float", "uuid"].filter((name) => decode(value, name) !== undefined)] : [];
  const choices = decoded ? ["decoded", ...raw] : raw;
  const format = [formats.get(key), query.get("value_as"), choices[0]].find((name) => choices.includes(name));
  const choose = (name) => (event) => {
    event.preventDefault();
    formats.set(key, name);
    app.draw();
  };
  const shown = () => {
    if (lacksRecord(stored)) return html`<span class="kind">unknown</span>`;
    if (value === null) return html`<span class="kind">null (a tombstone, which deletes this key from a compacted topic)</span>`;
    if (format === "decoded") return decoded.is_cut ? decoded.text : prettyJson(decoded);
    if (value === "") return html`<span class="kind">empty</span>`;
    if (format === "JSON") return prettyJson(text);
    return format === "text" ? text : format === "hex" ? hexDump(toHex(value)) : decode(value, format);
  };
  const isCut = format === "decoded" ? decoded.is_cut : value?.is_cut;
  const headers = record.headers ?? [], hasLongHeader = headers.flat().some(isLong);
  const saved = `api/v1/topics/${encodeURIComponent(record.topic)}/records${LISTED}&partition=${record.partition}&from=${record.offset}&limit=1&save=1`;
  const headerEntries = html`<dt>Headers</dt>${headers.length
    ? headers.map(([name, part]) => html`<dd class="mono">${whole(name, "Header name", saved)}: ${whole(part, `Header ${toText(name)}`, saved)}</dd>`) : html`<dd>none</dd>`}`;
  const decodedKey = !query.get("key_as") && record.key_schema?.decoded, hasLongKey = isLong(decodedKey || record.key);
  const keyEntries = html`<dt>Key</dt><dd class="mono">${hasLongKey
    ? whole(decodedKey || record.key, "Key", `${base}/key${decodedKey ? "/decoded" : ""}${LISTED}`) : previewOf(record, "key", query.get("key_as"))}</dd>
    ${record.key && isBinary(record.key) && !hasLongKey ? html`<dd class="mono">${preview(record.key, "hex")} <span class="kind">hex</span></dd>` : nothing}`;
  return html`<div class="detail"><div><pre class="scroll" tabindex="0" aria-label="Value">${shown()}</pre>
      ${isCut ? html`<p class="muted">The value is truncated. Its full size is ${size((format === "decoded" ? decoded : value).size_bytes)}:
        <a href="${base}/value${format === "decoded" ? "/decoded" : ""}${LISTED}" download>download it</a>.</p>` : nothing}
      ${error ? html`<p class="bad">${error}</p>` : nothing}
      ${stored.original_error ? html`<p>${warned(`This is only the dead letter: ${stored.original_error}.`)}</p>` : nothing}
      ${hasLongKey || hasLongHeader ? html`<dl class="long">${hasLongKey ? keyEntries : nothing}${hasLongHeader ? headerEntries : nothing}</dl>` : nothing}</div>
    <dl>${record.topic === topic ? nothing : html`<dt>Original record</dt><dd><a href=${recordLink(record.topic, record, query)}>${record.topic}-${recordId(record)}</a></dd>`}
      ${hasLongKey ? nothing : keyEntries}
      ${schemaEntry("Key schema", record.key_schema)}${schemaEntry("Value schema", record.value_schema)}
      ${schema && !record.value_schema ? html`<dt>Schema id</dt><dd>${schema.id}${decode(value, "integer") ? ", unless the value is an integer" : ""}</dd>` : nothing}
      ${hasLongHeader ? nothing : headerEntries}
      <dt>Size</dt><dd>${size(record.size_bytes)}</dd>
      <dt>Show as</dt><dd class="choices">${value ? choices.map((name) => html`<a href=${location.hash} aria-current=${name === format ? "true" : nothing} @click=${choose(name)}>${name}</a>`) : nothing}
        <a href="${base}/value${LISTED}" download>download</a></dd>
      <dt>Link</dt><dd><a href=${recordLink(topic, stored, query)}>browse from this record</a></dd>
      ${app.mayChange && !isLoading && !error && !stored.original_error ? html`<dd class="actions">${resendButton(app, topic, stored)}
        ${stored.dead_letter_of ? replayButton(app, topic, "Replay this letter…", { offsets: key }) : nothing}</dd>` : nothing}</dl></div>`;
}

const STARTS = [
  ["newest", "newest first"],
  ["start", "from the beginning"],
  ["offset", "from an offset…"],
  ["time", "from a time…"],
  ["group", "from a group's offsets…"],
];

const kindOf = (from) =>
  !from || from === "newest" ? "newest" : from === "start" ? "start" : from.startsWith("group:") ? "group" : /^\d[\d,]*$/.test(from) ? "offset" : "time";

function toolbar(app, topic, data, query) {
  const kind = state.kind ?? kindOf(query.get("from"));
  const change = (name) => (event) => app.setParameter(name, event.target.value.trim());
  const start = (event) => {
    const chosen = event.target.value;
    // For an offset, a time or a group, wait until the user has entered a value.
    state.kind = ["newest", "start"].includes(chosen) ? null : chosen;
    if (state.kind) app.draw();
    else app.setParameter("from", chosen === "newest" ? "" : chosen);
  };
  const from = query.get("from") ?? "";
  const given = kindOf(from) === kind ? from.replace(/^group:/, "") : "";
  const [hint, label] = { offset: ["5193", "Offset"], time: [`2h, or 21:30 ${zone()}`, `Time, ${zone()}`] }[kind] ?? [];
  return html`<div class="tools">
    <select aria-label="Partition" @change=${change("partition")}>
      <option value="" ?selected=${!query.get("partition")}>all partitions</option>
      ${data.partitions.map(({ partition }) => html`<option value=${partition} ?selected=${query.get("partition") === String(partition)}>partition ${partition}</option>`)}</select>
    <select aria-label="Start position" @change=${start}>${STARTS.map(([value, text]) => html`<option value=${value} ?selected=${value === kind}>${text}</option>`)}</select>
    ${hint ? html`<input type="text" aria-label=${label} placeholder=${hint} .value=${given} @change=${(event) => app.setParameter("from", enteredTimeToUtc(event.target.value.trim()))}>` : nothing}
    ${kind === "group" ? html`<select aria-label="Group" @change=${(event) => app.setParameter("from", `group:${event.target.value}`)}>
      <option value="" ?selected=${!given}>choose a group</option>
      ${data.groups.map(({ group }) => html`<option value=${group} ?selected=${group === given}>${group}</option>`)}</select>` : nothing}
    <input type="search" aria-label="Filter" placeholder='Filter: text, key = c-7, $.state = paid, header:trace   /' .value=${query.get("filter") ?? ""} @change=${change("filter")}>
    ${["key", "value"].map((part) => html`<select aria-label="Format of ${part}s" @change=${change(`${part}_as`)}>${Object.entries(FORMATS).map(([value, text]) =>
      html`<option value=${value} ?selected=${value === (query.get(`${part}_as`) ?? "")}>${part}: ${text}</option>`)}</select>`)}
    ${kind === "newest" ? html`<button aria-pressed=${state.isFollowing ? "true" : "false"} @click=${() => {
      state.isFollowing = !state.isFollowing;
      if (state.isFollowing) follow(app, topic, query);
      app.draw();
    }}>${state.isFollowing ? "■ Stop" : "▶ Follow"}</button>` : nothing}
    ${data.mirror_of_link ? nothing : writeButton(app, topic)}
    ${replayButton(app, topic, "Replay…", { filter: query.get("filter"), partition: query.get("partition"), from: ["offset", "time"].includes(kindOf(from)) ? from : null })}</div>`;
}

/** Renders how far the records are read, and the button that stops or continues a search. */
function progress(app, topic, query) {
  const { loading, scanned, left, cursor, isEnd, error } = state;
  const isSearch = Boolean(query.get("filter"));
  const counts = cursor === undefined ? nothing : `Scanned ${count(scanned)}, ${count(left)} remaining.`;
  if (loading && isSearch) {
    return html`<progress aria-label="Search" max=${cursor === undefined ? nothing : scanned + left} value=${cursor === undefined ? nothing : scanned}></progress>
      Searching. ${counts} <button @click=${() => {
        state.loading = null;
        app.draw();
      }}>Stop</button>`;
  }
  if (isEnd) return state.records.length && !state.hasDropped ? "No more records." : nothing;
  // After an error, a search continues at its cursor.
  if (state.isFollowing || state.hasDropped || (cursor === undefined && (error || loading))) return nothing;
  return html`${counts} <button ?disabled=${Boolean(loading)} @click=${() => load(app, topic, query)}>${loading ? "Loading…" : isSearch ? "Continue search" : "Load more"}</button>`;
}

/** Renders the records of a topic for the URL's parameters. */
export function messages(app, topic, data, query) {
  const address = `${topic}?${JSON.stringify(queryParameters(query))}`;
  if (state.address !== address) {
    state = { address, records: [], opened: new Map(), formats: new Map(), scanned: 0, skipped: 0, kind: null, isFollowing: false };
    // Load after this render; `load` triggers the next one.
    state.loading = {};
    queueMicrotask(() => load(app, topic, query));
  }
  const { records, opened, formats, loading, isEnd, error } = state;
  const toggle = (record) => (event) => {
    if (!event.target.closest("a")) open(app, topic, record);
  };
  const rows = records.map((record) => {
    const isOpen = opened.has(recordId(record)), shown = record.original ?? record;
    return html`<tr class="row" @click=${toggle(record)}>
        <td class="mono"><button class="plain" aria-expanded=${isOpen ? "true" : "false"} aria-label="${time(record.time)}, record ${record.offset} of partition ${record.partition}">${time(record.time)}</button></td>
        <td class="n mono wide">${record.partition}</td>
        <td class="n mono"><a href=${recordLink(topic, record, query)}>${record.offset}</a></td>
        <td class="mono">${lacksRecord(record) ? nothing : previewOf(shown, "key", query.get("key_as"))}</td>
        <td class="mono">${lacksRecord(record) ? warned("record unavailable") : previewOf(shown, "value", query.get("value_as"))}</td></tr>
      ${isOpen ? html`<tr class="open"><td colspan=${innerWidth > 760 ? 5 : 4}>${detail(app, topic, opened.get(recordId(record)), formats, query)}</td></tr>` : nothing}`;
  });
  const empty = query.get("filter")
    ? isEnd ? `No matching records found. ${state.hint ?? ""}` : "No matching records found so far."
    : data.mirror_of_link || state.heldBack ? "No records found."
    : html`No records found. To write one, run <code>echo hello | chronik produce ${shellQuote(topic)}</code>.`;
  const saving = new URLSearchParams([...Object.entries(queryParameters(query)).filter(([, value]) => value), ["limit", "500"], ["save", "1"]]);
  const isUncommitted = query.get("isolation") === UNCOMMITTED;
  const line = ["chronik consume", shellQuote(topic), ...(query.get("partition") ? ["-p", query.get("partition")] : []),
    ...(query.get("from") && kindOf(query.get("from")) !== "group" ? ["--from", shellQuote(query.get("from"))] : []), ...(state.isFollowing ? ["-F"] : []),
    ...(query.get("filter") ? ["--filter", shellQuote(query.get("filter"))] : []), ...(isUncommitted ? ["--isolation-level", UNCOMMITTED] : [])];
  return html`${toolbar(app, topic, data, query)}
    ${error ? html`<p class="panel notice" role="alert">${error}</p>` : nothing}
    ${state.heldBack ? html`<p class="panel notice">Records are missing: ${state.heldBack}.
      <button @click=${() => app.setParameter("isolation", UNCOMMITTED)}>Include uncommitted records</button></p>` : nothing}
    ${isUncommitted ? html`<p class="panel notice">Records of open and aborted transactions are included (${UNCOMMITTED}).
      <button @click=${() => app.setParameter("isolation", "")}>Show only committed records</button></p>` : nothing}
    ${state.undecoded ? html`<p class="panel notice">Some records could not be decoded, so they are ${query.get("filter") ? "filtered and " : ""}shown as raw bytes: ${state.undecoded}.</p>` : nothing}
    ${state.unread ? html`<p class="panel notice">Some dead letters are ${query.get("filter") ? "filtered and " : ""}shown without their records: ${state.unread}.</p>` : nothing}
    ${state.missing?.length ? html`<p class="panel notice">Skipped partition ${state.missing.join(", ")}: no leader is responding.</p>` : nothing}
    ${records.length ? html`<div class="panel scroll" tabindex="0" role="region" aria-label="Records"><table class="records">
        <thead><tr><th scope="col" class="time">Time, ${zone()}</th><th scope="col" class="part n wide">Partition</th><th scope="col" class="off n">Offset</th><th scope="col" class="key">Key</th><th scope="col">Value</th></tr></thead>
        <tbody>${rows}</tbody></table></div>`
      : loading && state.cursor === undefined ? html`<p class="panel empty">Loading…</p>` : error ? nothing : html`<p class="panel empty">${empty}</p>`}
    <p class="more" aria-live="polite">${state.skipped ? html`${counted(state.skipped, "record")} arrived too fast to display.` : nothing}
      ${state.hasDropped ? `Showing only the latest ${ROWS_MAX} records.` : nothing}
      ${progress(app, topic, query)}
      ${records.length ? html`<a href="api/v1/topics/${encodeURIComponent(topic)}/records?${saving}" download @click=${download(app, topic)} title="JSON Lines, as accepted by chronik produce --format json">Download up to 500</a>` : nothing}</p>
    ${state.downloadError ? html`<p class="panel notice" role="alert">${state.downloadError}</p>` : nothing}
    ${command(line.join(" "))}`;
}

/** Reloads the displayed records on the next render, unless the page is following. */
export const reloadRecords = () => {
  if (!state.isFollowing) state = { address: null };
};

/** Discards the state and stops following when the user leaves the page. */
export const resetRecords = () => {
  state = { address: null };
};
