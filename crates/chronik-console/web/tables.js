// The pages for Iceberg tables. They poll only while they show one: each denied request would be written to the audit log.

import { clipped, command, failed, good, html, link, missing, nothing, row, shellQuote, table, truncationNotice, warned } from "./parts.js";
import { count, counted, duration, size, time, zone } from "./format.js";

const POLL_MS = 5000;
const MARKS = { active: good, paused: failed, failing: warned, held: warned, unknown: warned };

const state = (it) => (MARKS[it.state] ?? String)(it.state);
/** The table of a deleted topic may share its name with others. */
const key = (it) => (it.has_topic ? it.topic : it.id);

const problems = (it) => [
  ["paused", "failing", "held"].includes(it.state) && it.last_error,
  it.publish_error && `Not published: ${it.publish_error}`,
  it.skipped_count && `The topic deleted ${counted(it.skipped_count, "offset")} before the table read them.`,
  it.may_lack_tombstones && "It may have missed tombstones; a rebuild removes their keys.",
  ...it.warnings,
].filter(Boolean);

function load(app, path, draw, empty) {
  const found = app.fetchOnce(path).tables?.length ? app.poll(path, POLL_MS) : app.fetchOnce(path);
  const notice = found.error ? html`<p class="panel notice" role="alert">${found.error} <button @click=${app.refresh}>Try again</button></p>` : nothing;
  if (!found.tables) return found.error ? notice : html`<p class="panel empty">Loading…</p>`;
  if (found.tables.length) return html`${notice}${missing(found.missing.map((text, at) => (at ? text : `This page is incomplete: ${text}`)))}${draw(found)}`;
  return found.missing.length ? missing(found.missing) : html`<p class="panel empty">${empty} <button @click=${app.refresh}>Refresh</button></p>`;
}

const howToAdd = (topic) => html`To add one, run <code>chronik topic alter ${shellQuote(topic)} iceberg.mode=text</code>.`;

const rows = (found) => html`${table(
  [["Table"], ["State"], ["Lag", "n"], ["Rows", "n"], ["Invalid", "n wide"], ["Size", "n wide"], ["Problem", "wide"]],
  found.tables.map((it) => row([
    [html`<a href=${link("tables", key(it))}>${clipped(it.topic ?? it.id)}</a>`], [state(it)], [count(it.lag_records), "n"], [count(it.row_count), "n"],
    [count(it.invalid_row_count), "n wide"], [size(it.size_bytes), "n wide"], [problems(it)[0] ?? "–", "wide wrap"],
  ])), "", "Tables")}${truncationNotice(found.tables.length, found.found_count, "tables")}`;

function details(it) {
  const at = (iso) => `${time(iso)} ${zone()}`;
  const facts = [
    ["Topic", it.has_topic ? html`<a href=${link("topics", it.topic)}>${it.topic}</a>` : it.topic], ["Id", it.id], ["State", state(it)],
    ["Writer", it.writer === null ? null : `node ${it.writer}`],
    ["Mode", it.mode && `${it.mode}, ${it.is_upsert ? "one row per key" : it.partition_by === "none" ? "unpartitioned" : `partitioned by ${it.partition_by}`}`],
    ["Location", it.location], ["Rows", count(it.row_count)], ["Invalid rows", count(it.invalid_row_count)],
    ["Size", it.version && `${size(it.size_bytes)} in ${counted(it.file_count, "file")}`],
    ["Last commit", it.version && `${at(it.committed_at)}, version ${it.version}`], ["Commit interval", it.commit_interval_ms && duration(it.commit_interval_ms)],
    ["Lag", it.lag_records === null ? null : counted(it.lag_records, "uploaded record")], ["Published", it.published_version && `version ${it.published_version}`],
    ["Last error", it.last_error_at ? `${it.last_error} (${at(it.last_error_at)})` : it.last_error],
  ];
  const columns = it.columns.map((column) => row([
    [column.name, "mono wrap name"], [html`${column.type}${column.is_required ? html` <span class="tag">required</span>` : nothing}`, "mono wrap"],
  ]));
  const gaps = it.gaps.map((gap) => row([[gap.partition], [count(gap.start_offset), "n"], [count(gap.end_offset - 1), "n"]]));
  return html`${problems(it).map((text) => html`<p class="panel notice">${text}</p>`)}
    <div class="two even"><div><h2>Columns</h2>
    ${table([["Column"], ["Type"]], columns, "The columns require a first commit, READ on the topic, and upgraded nodes.", "Columns")}</div>
    <div><h2>State</h2>${table([["Property"], ["Value"]], facts.map(([label, value]) => row([[label], [value ?? "–", "wrap"]])), "", "Table")}</div></div>
    ${gaps.length ? html`<h2>Gaps</h2>${table([["Partition"], ["First offset", "n"], ["Last offset", "n"]], gaps, "", "Gaps")}` : nothing}
    <h2>Query it with DuckDB</h2><div class="long"><pre class="panel">${it.query.join("\n")}</pre></div>
    ${command(`chronik table describe ${shellQuote(key(it))}`)}`;
}

/** Renders the table with a name or id, and lists those of deleted topics with that name. */
export function tableOf(data, app, name) {
  // A standalone console has no catalog.
  const parameters = new URLSearchParams(data.node === null ? {} : { catalog: new URL("iceberg", location.href) });
  return load(app, `tables/${encodeURIComponent(name)}?${parameters}`, ({ tables }) => {
    const meant = tables.find((it) => key(it) === name || it.id === name);
    const others = tables.filter((it) => it !== meant);
    return html`${meant ? details(meant) : nothing}${others.length ? html`<h2>Tables of deleted topics with this name</h2>${rows({ tables: others })}` : nothing}`;
  }, html`There is no such table. ${howToAdd(name)}`);
}

/** The note of the forms that delete a topic or its records. */
export const keptRows = (app, name) => () =>
  (app.fetchOnce(`tables/${encodeURIComponent(name)}`).tables?.some((it) => it.has_topic) ? html`<p>The topic's Iceberg table keeps its rows.</p>` : nothing);

const list = {
  title: () => "Tables",
  dataPath: () => "pulse",
  draw(_, app, __, query) {
    const find = query.get("find") ?? "";
    return html`<h1>Tables</h1><p class="sub">Topics that are also Iceberg tables, starting with those that need attention.</p>
      <div class="tools"><input type="search" placeholder="Find a table   /" aria-label="Find a table" .value=${find} @change=${(event) => app.setParameter("find", event.target.value.trim())}></div>
      ${load(app, `tables?${new URLSearchParams({ find })}`, rows, find ? "No matching tables." : html`No tables yet. ${howToAdd("TOPIC")}`)}${command("chronik table list")}`;
  },
};

const one = {
  title: ([name]) => `Table ${name}`,
  dataPath: () => "pulse",
  draw: (data, app, [name]) => html`<h1>Table ${name}</h1><p class="sub"><a href="#/tables">All tables</a></p>${tableOf(data, app, name)}`,
};

export const TABLE_PAGES = { tables: [list, one] };
