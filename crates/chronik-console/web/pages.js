// The pages. Each names the API path of its data (`dataPath`) and renders that data (`draw`).

import { command, failed, good, html, lagOf, link, missing, nothing, row, searchField, shellQuote, sortableHeader, table, truncationNotice, warned } from "./parts.js";
import { count, counted, duration, rate, size, time, zone } from "./format.js";
import { line, plots } from "./plot.js";
import { button, deletion } from "./forms.js";
import { links } from "./links.js";
import { ACCESS_PAGES } from "./access.js";
import { SCHEMA_PAGES, topicSubjects } from "./schemas.js";
import { keptRows, TABLE_PAGES, tableOf } from "./tables.js";
import { messages } from "./browse.js";
import { groupPage, groups, groupState, memberCount } from "./groups.js";
import { remoteStorage, uploadedBytes, uploadedTier } from "./remote.js";

const state = (node) =>
  node.state === "ready" ? good("ready") : node.state === "silent" ? warned("unreachable") : node.state === "unknown" ? warned("unknown")
    : failed({ away: "offline", not_ready: "not ready" }[node.state] ?? node.state);

const standing = (node) =>
  ["demoted", "unstable", "degraded"].includes(node.standing) ? html`<span class="tag" title=${node.impairment ?? nothing}>${node.standing}</span>` : nothing;

const free = (node) => {
  if (!node.disk_bytes) return "–";
  const share = Math.floor((100 * node.disk_free_bytes) / node.disk_bytes);
  return html`<span class=${share < 10 ? "warn" : ""}>${share} %</span>`;
};

const nodeRows = (nodes, own) => nodes.map((node) => row([
  [html`<a href=${link("nodes", node.node)} title="Show the settings of node ${node.node}"><b>Node ${node.node}</b></a>${node.is_controller ? html`<span class="tag">controller</span>` : nothing}${node.node === own ? html`<span class="tag wide">this node</span>` : nothing}`],
  [node.address ?? "–", "mono wide"], [html`${state(node)}${standing(node)}`], [count(node.leader_count), "n"], [count(node.replica_count), "n wide"],
  [size(node.log_bytes), "n"], [free(node), "n"], [node.commit ? `${node.version} (${node.commit})` : node.version ?? "–", "mono wide"],
]));

const NODE_HEADERS = [["Node"], ["Address", "wide"], ["State"], ["Leaders", "n"], ["Replicas", "n wide"], ["Log size", "n"], ["Disk free", "n"], ["Version", "wide"]];

const dirState = (dir) =>
  dir.is_offline ? failed("offline") : dir.disk_free_bytes === 0 ? failed("full") : dir.is_cordoned ? warned("cordoned") : good("online");

/** Renders the log directories of the nodes, if any node has several or a cordoned one. */
function logDirs(nodes) {
  if (!nodes.some((node) => node.log_dirs.length > 1 || node.log_dirs.some((dir) => dir.is_cordoned))) return nothing;
  const rows = nodes.flatMap((node) => node.log_dirs.map((dir) => row([
    [node.node], [dir.path, "mono wrap"], [dirState(dir)], [dir.is_offline ? "–" : count(dir.replica_count), "n"],
    [dir.incoming_count ? count(dir.incoming_count) : "–", "n wide"], [dir.is_offline ? "–" : size(dir.log_bytes), "n"], [free(dir), "n"],
  ])));
  const headers = [["Node"], ["Directory"], ["State"], ["Replicas", "n"], ["Incoming", "n wide"], ["Log size", "n"], ["Disk free", "n"]];
  return html`<h2>Log directories</h2>${table(headers, rows, "", "Log directories")}`;
}

/** Returns the link and label for a finding's details. */
function findingLink({ about, check }) {
  if (about?.group !== undefined) return [link("groups", about.group), "Details"];
  if (about?.topic) return [link("topics", about.topic, check === "loss" ? "settings" : "partitions"), check === "loss" ? "Settings" : "Partitions"];
  return about?.node === undefined ? null : ["#/nodes", "Nodes"];
}

const finding = (found) => {
  const to = findingLink(found);
  const [style, label, sign] = { error: ["bad", "Error", "✕"], warning: ["warn", "Warning", "▲"], note: ["muted", "Note", "i"] }[found.level];
  return html`<li><span class=${style} role="img" aria-label=${label}>${sign}</span>
    <p>${found.sentence}${found.advice ? html`<br><small><code>${found.advice}</code></small>` : nothing}</p>${to ? html`<a href=${to[0]}>${to[1]}</a>` : nothing}</li>`;
};

const overview = {
  title: () => "Overview",
  dataPath: () => "overview",
  draw({ overview: health, plots: lines, ...data }, app) {
    const controller = health.nodes.find((node) => node.is_controller);
    return html`<h1>${health.verdict.replace(/\.$/, "")}</h1>
      <p class="sub">${counted(data.topic_count, "topic")}, ${counted(data.partition_count, "partition")}${data.internal_partition_count ? ` (plus ${count(data.internal_partition_count)} internal)` : nothing}, ${counted(data.group_count, "group")}.
        ${controller ? `Node ${controller.node} is the controller.` : "There is no controller."}
        ${health.data_format ? `The data format is ${health.data_format}.` : nothing}</p>
      ${health.findings.length ? html`<ul class="todo panel" aria-label="Findings">${health.findings.map(finding)}</ul>` : nothing}${missing(data.missing)}
      ${plots(lines, app.draw, [
        { title: "Records in", unit: "per second, by topic", lines: lines.records_in, show: rate },
        { title: "Consumer lag", unit: "records, by group", lines: lines.lag, show: count },
        ...(lines.produce_p99_ms ? [{ title: "Produce latency", unit: `p99, node ${data.node}`, lines: [{ name: "p99", values: lines.produce_p99_ms }], show: duration, isLog: true }] : []),
        ...(lines.log_bytes.length ? [{ title: "Log size", unit: "by node", lines: lines.log_bytes, show: size }] : []),
      ])}
      <h2>Nodes</h2>${table(NODE_HEADERS, nodeRows(health.nodes, data.node), "", "Nodes")}${remoteStorage(health.remote_storage)}${command("chronik status")}`;
  },
};

const readers = (groups) => groups.length
  ? groups.map((it) => html`<span><a href=${link("groups", it.group)}>${it.group}</a> <span class=${it.lag > 1000 || it.out_of_range ? "warn" : "muted"}>${lagOf(it)}</span></span> `)
  : html`<span class="muted">no group</span>`;

const mirrorTag = ({ mirror_of_link: name }) => (name ? html` <span class="tag">read-only mirror of link ${name}</span>` : nothing);

const topics = {
  title: () => "Topics",
  dataPath: (_, query) => `topics?${query}`,
  draw(data, app, _, query) {
    const rows = data.topics.map((topic) => row([
      [html`<a href=${link("topics", topic.topic)}>${topic.topic}</a>${mirrorTag(topic)}${topic.is_compacted ? html`<span class="tag">compacted</span>` : nothing} ${topic.offline_count ? failed("") : topic.behind_count ? warned("") : nothing}`, "wrap"],
      [(topic.is_record_count_bound ? "≤ " : "") + count(topic.record_count), "n"], [size(topic.size_bytes), "n"], [rate(topic.rate), "n wide"],
      [topic.partition_count, "n wide"], [topic.replica_count, "n wide"], [html`${readers(topic.groups)}${topic.group_count > topic.groups.length ? html`<a href=${link("topics", topic.topic, "groups")}>all ${count(topic.group_count)}</a>` : nothing}`, "readers"],
    ]));
    return html`<h1>Topics</h1><p class="sub">Topics with their size, consumer groups and lag.</p>
      <div class="tools">${searchField(query, "Find a topic", app.setParameter)}
        <label><input type="checkbox" .checked=${query.has("internal")} @change=${(event) => app.setParameter("internal", event.target.checked ? "1" : "")}> internal</label>
        ${button(app, "New topic…", {
          title: "New topic", path: "topics", verb: "Create", then: ({ topic: name }) => (location.hash = link("topics", name.trim())),
          fields: [{ name: "topic", label: "Name", isRequired: true }, { name: "partitions", label: "Partitions", type: "number", hint: "cluster default" },
            { name: "replicas", label: "Replicas", type: "number", hint: "cluster default" }, { name: "is_compacted", label: "Compacted (keeps only the latest record for each key)", type: "checkbox" }],
        })}</div>
      ${table([sortableHeader("Topic", query, "", ""), sortableHeader("Records", query, "records"), sortableHeader("Size", query, "size"), sortableHeader("Records in/s", query, "rate", "n wide"), ["Partitions", "n wide"], ["Replicas", "n wide"], ["Groups and lag"]], rows,
        query.get("find") ? "No matching topics." : html`No topics yet. To create one, run <code>chronik topic create hello</code>.`, "Topics")}
      ${truncationNotice(data.topics.length, data.found_count, "topics")}${command("chronik topic list")}`;
  },
};

const TABS = { messages: "Messages", partitions: "Partitions", groups: "Groups", schemas: "Schemas", table: "Table", settings: "Settings" };

const topic = {
  title: ([name]) => name,
  dataPath: ([name]) => `topics/${encodeURIComponent(name)}`,
  draw(data, app, [name, tab = "messages"], query) {
    const sum = (field) => data.partitions.reduce((all, partition) => all + (field(partition) ?? 0), 0);
    const tier = uploadedTier(data);
    const uploaded = tier && uploadedBytes(data) !== null ? ` ${size(uploadedBytes(data))} ${tier},` : "";
    return html`<h1>${name}</h1><p class="sub">${data.record_count === null ? "Unknown number of records" : `${data.is_record_count_bound ? "≤ " : ""}${counted(data.record_count, "record")}`}, ${data.partitions.some(({ size_bytes: bytes }) => bytes !== null) ? `${size(sum(({ size_bytes: bytes }) => bytes))}${tier ? " local" : ""},` : ""}${uploaded}
      ${counted(data.partitions.length, "partition")}, ${rate(data.rate)} per second${mirrorTag(data)}</p>
      <div class="tabs" role="navigation" aria-label="Topic sections">${Object.entries(TABS).map(([key, text]) => html`<a href=${link("topics", name, key)} aria-current=${key === tab ? "page" : nothing}>${text}</a>`)}</div>
      ${(TOPIC_TABS[tab] ?? TOPIC_TABS.messages)(data, app, name, query)}
      <h2>Last hour</h2>${plots(data.plots, app.draw, [
        { title: "Records in", unit: "per second", lines: line("rate", data.plots.records_in), show: rate },
        { title: "Size", unit: "of one replica per partition", lines: line("size", data.plots.size_bytes), show: size },
      ])}`;
  },
};

/** Returns a topic's API path. */
const path = (name) => `topics/${encodeURIComponent(name)}`;

const SOURCES = { topic: "this topic", node: "node", cluster: "cluster", start: "static config", default: "default" };

const TOPIC_TABS = {
  messages: (data, app, name, query) => messages(app, name, data, query),
  partitions: (data, app, name, _, tier = uploadedTier(data)) => html`${table(
    [["Partition"], ["Leader"], ["Replicas"], ["In sync"], ["Start offset", "n wide"], ...(data.is_tiered ? [["Local start", "n wide"]] : []), ["End offset", "n"],
      ...(tier ? [["Local size", "n"], [data.is_tiered ? "Remote size" : "Backup size", "n"]] : [["Size", "n"]])],
    data.partitions.map((partition) => row([
      [partition.partition], [partition.leader === null ? failed("offline") : `node ${partition.leader}`], [partition.replicas.join(", ")],
      [partition.leader !== null && partition.in_sync.length === partition.replicas.length ? good("all") : warned(partition.in_sync.join(", ") || "none")],
      [count(partition.start), "n wide"], ...(data.is_tiered ? [[count(partition.local_start), "n wide"]] : []), [count(partition.end), "n"],
      [size(partition.size_bytes), "n"], ...(tier ? [[size(partition.remote_bytes), "n"]] : []),
    ])), "", "Partitions")}
    <p class="actions">${data.mirror_of_link ? nothing : button(app, "Add partitions…", {
      title: `Partitions of ${name}`, path: `${path(name)}/partitions`, verb: "Add", text: "Adding partitions changes which partition a key maps to.",
      fields: [{ name: "count", label: "New partition count", type: "number", value: data.partitions.length + 1, isRequired: true }],
    })} ${button(app, "Replicas…", {
      title: `Replicas of ${name}`, path: `${path(name)}/replicas`, verb: "Change", text: "Partitions are reassigned in the background.",
      fields: [{ name: "count", label: "Replication factor", type: "number", value: data.partitions[0]?.replicas.length ?? 1, isRequired: true }],
    })} ${data.mirror_of_link ? nothing : button(app, "Trim…", { ...deletion(`old records of ${name}`, name, `${path(name)}/trim`, null, [{ name: "before", label: "Older than", isTime: true, hint: "2d, 2026-12-21, or end for all", isRequired: true }]), note: keptRows(app, name), verb: "Delete records" })}
    ${button(app, "Delete…", { ...deletion(name, name, `${path(name)}/delete`, () => (location.hash = "#/topics")), note: keptRows(app, name), verb: "Delete topic" })}</p>
    ${command(`chronik topic describe ${shellQuote(name)}`)}`,
  groups: (data) => html`${table([["Group"], ["State"], ["Members", "n"], ["Lag", "n"]],
    data.groups.map((group) => row([[html`<a href=${link("groups", group.group)}>${group.group}</a>`, "wrap"], [groupState(group)], [memberCount(group), "n"], [lagOf(group), "n"]])),
    "No group consumes this topic.", "Groups")}`,
  schemas: (_, app, name, query) => topicSubjects(app, name, query),
  table: tableOf,
  settings: (_, app, name) => {
    const { configs, error } = app.fetchOnce(`topics/${encodeURIComponent(name)}/configs`);
    if (error) return html`<p class="panel notice" role="alert">${error}</p>`;
    if (!configs) return html`<p class="panel empty">Loading…</p>`;
    const own = [...configs].sort((one, other) => (other.source === "topic") - (one.source === "topic"));
    return html`${table([["Setting"], ["Value"], ["Source", "wide"], ...(app.mayChange ? [["Change", "n"]] : [])], own.map((config) => row([
      [config.name, "mono wrap"], [settingValue(config), "wrap"], [config.source === "topic" ? html`<b>this topic</b>` : html`<span class="muted">${SOURCES[config.source] ?? config.source}</span>`, "wide"],
      ...(app.mayChange ? [[button(app, "Change…", {
        title: config.name, path: `${path(name)}/configs`, verb: "Set", text: "Leave the value empty to use the cluster default.",
        fields: [{ name: "value", label: "Value", value: config.value ?? "" }], body: ({ value }) => ({ name: config.name, value: value === "" ? null : value }),
      }), "n"]] : []),
    ])), "", "Settings")}${command(`chronik config get --topic ${shellQuote(name)}`)}`;
  },
};

/** Renders a setting's value, followed by a readable duration or size if applicable. */
function settingValue({ name, value }) {
  if (value === null || value === "") return html`<span class="muted">none</span>`;
  if (value === "9223372036854775807") return html`<span class="muted">no limit</span>`;
  const number = Number(value);
  if (name.endsWith(".ms") && number >= 1000 && number < 1e15) {
    const [length, unit] = [[86400000, "day"], [3600000, "hour"], [60000, "minute"], [1000, "second"]].find(([ms]) => number >= ms);
    return html`${value} <span class="muted">${counted(+(number / length).toFixed(1), unit)}</span>`;
  }
  return name.endsWith(".bytes") && number >= 1000 && number < 1e15 ? html`${value} <span class="muted">${size(number)}</span>` : value;
}

/** Renders the progress bar of a reassignment. */
const progress = ({ bytes_left: left, bytes_copied: done }) =>
  left === null || !(left + done) ? nothing
    : html`<svg class="bar" viewBox="0 0 70 6" role="img" aria-label="${Math.floor((100 * done) / (left + done))} % copied"><rect class="rest" width="70" height="6" rx="2"></rect><rect width=${(70 * done) / (left + done)} height="6" rx="2"></rect></svg>`;

const nodes = {
  title: () => "Nodes",
  dataPath: () => "nodes",
  draw(data, app) {
    const stops = data.nodes.filter((node) => node.state !== "away").map((node) => html`<li>
      <span class=${node.may_stop ? "ok" : "warn"} aria-hidden="true">${node.may_stop ? "✓" : "▲"}</span>
      <p>${node.may_stop ? `Node ${node.node} is safe to stop now.` : data.is_current ? `Node ${node.node} is not safe to stop now.` : `Whether node ${node.node} is safe to stop is unknown until the next refresh.`}
        ${node.without.length ? html`<br><small>${data.stale_warning ? "Cause" : "Without it"}: ${node.without.map((found) => found.sentence).join("; ")}.</small>` : nothing}</p></li>`);
    const moves = data.moves.map((move) => row([
      [html`<a href=${link("topics", move.topic, "partitions")}>${move.topic}</a>`, "wrap"], [move.partition, "n"], [move.adding.join(", ") || "–"], [move.removing.join(", ") || "–", "wide"],
      [html`${progress(move)} ${size(move.bytes_left)}`, "n"],
    ]));
    return html`<h1>Nodes</h1><p class="sub">Nodes with their load and disk space, and whether each is safe to restart. Select a node to see its settings.</p>
      ${table(NODE_HEADERS, nodeRows(data.nodes, data.node), "", "Nodes")}${logDirs(data.nodes)}
      <h2>Restarts</h2>${data.may_describe ? html`<ul class="todo panel">${stops}</ul>` : html`<p class="panel empty">Viewing disks, reassignments and restart safety requires DESCRIBE on the cluster.</p>`}
      ${moves.length ? html`<h2>${counted(data.move_count, "reassignment")} in progress</h2>${table([["Topic"], ["Partition", "n"], ["To node"], ["From node", "wide"], ["Left to copy", "n"]], moves, "", "Reassignments")}
        <p class="actions">${button(app, "Cancel all reassignments…", { title: "Cancel all reassignments", path: "moves/cancel", verb: "Cancel reassignments", text: "Partitions keep their original replicas, and the new replicas are deleted.", fields: [] })}</p>` : nothing}
      <h2>Clients</h2>${clientTable(app)}
      ${command(moves.length ? "chronik move list --watch" : "chronik status --without 2")}`;
  },
};

const node = {
  title: ([id]) => `Node ${id}`,
  dataPath: () => "nodes",
  draw(data, app, [id], query) {
    const { configs, error } = app.fetchOnce(`nodes/${encodeURIComponent(id)}/configs`);
    const find = (query.get("find") ?? "").trim().toLowerCase();
    const rows = (configs ?? []).filter(({ name }) => name.toLowerCase().includes(find))
      .sort((one, other) => (one.source === "default") - (other.source === "default") || one.name.localeCompare(other.name))
      .map((config) => row([
        [config.name, "mono wrap name"], [config.value === null ? html`<span class="muted">none or hidden</span>` : settingValue(config), "wrap name"],
        [config.source === "default" ? html`<span class="muted">default</span>` : html`<b>${SOURCES[config.source] ?? config.source}</b>`], [config.is_read_only ? "needs a restart" : "dynamic", "wide muted"],
      ]));
    return html`<h1>Node ${id}</h1><p class="sub">The node's settings, starting with those that are set explicitly. Passwords and other secrets are hidden.</p>
      ${table(NODE_HEADERS, nodeRows(data.nodes.filter((other) => String(other.node) === id), data.node), "This node is not a member of the cluster.", "Node")}
      ${logDirs(data.nodes.filter((other) => String(other.node) === id))}
      <div class="tools">${searchField(query, "Find a setting", app.setParameter)}</div>
      ${error ? html`<p class="panel notice" role="alert">${error}</p>` : table([["Setting"], ["Value"], ["Source"], ["Change", "wide"]], rows, configs ? "No matching settings." : "Loading…", "Settings")}
      ${command(`chronik config get --node ${shellQuote(id)}`)}`;
  },
};

/** Renders the connected clients. */
function clientTable(app) {
  const { clients: list, missing: gaps, error } = app.poll("clients", 5000);
  if (!list) return html`<p class="panel empty">${error ?? "Loading…"}</p>`;
  const rows = list.map((client) => row([
    [client.client_id || html`<span class="muted">no client id (replication)</span>`, "wrap"], [client.software || "–", "wide"], [client.host, "mono"], [client.user.replace("User:ANONYMOUS", "–"), "wide wrap"],
    [count(client.connection_count), "n"], [client.nodes.join(", "), "wide"],
  ]));
  return html`${table([["Client"], ["Software", "wide"], ["Host"], ["User", "wide"], ["Connections", "n"], ["Nodes", "wide"]], rows, "No clients are connected.", "Clients")}${missing(gaps)}`;
}

/** Renders the events, newest first. `about` restricts them to one topic, group or node. */
function eventTable(app, about, hasDetails) {
  const filter = new URLSearchParams({ ...(about && { about }), ...(!hasDetails && { summary: 1 }) });
  const { events: list, missing: gaps, error } = app.poll(`events?${filter}`);
  if (!list) return html`<p class="panel empty">${error ?? "Loading…"}</p>`;
  const rows = list.map((event) => row([
    [time(event.time).slice(0, -4), "mono"], ...(about ? [] : [[event.node, "n wide"]]),
    [html`${event.is_warning ? html`<span class="warn" role="img" aria-label="Warning">▲</span> ` : nothing}${about || !event.about || event.text.includes(event.about) ? nothing : html`<b>${event.about}</b>: `}${event.text}`, "wrap"],
  ]));
  return html`${table([[`Time, ${zone()}`], ...(about ? [] : [["Node", "n wide"]]), ["Event"]], rows, "No events since the nodes started.", "Events")}${missing(gaps)}`;
}

const events = {
  title: () => "Events",
  dataPath: () => "pulse",
  draw: (_, app, __, query) => html`<h1>Events</h1><p class="sub">Leader, replica, group, node and configuration changes with their causes, newest first.</p>
    <div class="tools"><input type="search" placeholder="Filter by topic, group or node   /" aria-label="Filter events" .value=${query.get("about") ?? ""} @change=${(event) => app.setParameter("about", event.target.value.trim())}>
      <label><input type="checkbox" .checked=${query.has("details")} @change=${(event) => app.setParameter("details", event.target.checked ? "1" : "")}> each partition's changes</label></div>
    ${eventTable(app, query.get("about"), query.has("details"))}${command(`chronik events${query.has("details") ? " --details" : ""}${query.get("about") ? ` ${shellQuote(query.get("about"))}` : ""}`)}`,
};

/** Returns the page for a route, and the route's remaining segments. */
export function findPage([name = "", ...rest]) {
  if (name === "") return [overview, []];
  const [list, one] = { topics: [topics, topic], groups: [groups, groupPage(eventTable)], nodes: [nodes, node], events: [events], links: [links], ...ACCESS_PAGES, ...SCHEMA_PAGES, ...TABLE_PAGES }[name] ?? [];
  return rest.length && one ? [one, rest] : [list, rest];
}
