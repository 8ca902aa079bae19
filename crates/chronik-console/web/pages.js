// The pages. Each says what it needs from the server (`want`), and draws itself from that.

import { bar, command, cut, failed, finder, good, html, link, nothing, row, sorted, table, warned, word } from "./parts.js";
import { count, counted, rate, size, span, time, zone } from "./format.js";
import { plots } from "./plot.js";
import { button, deletion } from "./forms.js";
import { messages } from "./browse.js";

const state = (node) =>
  node.state === "ready" ? good("ready") : node.state === "silent" ? warned("silent") : failed(node.state);

const free = (node) => {
  if (!node.disk_bytes) return "–";
  const share = Math.floor((100 * node.disk_free_bytes) / node.disk_bytes);
  return html`<span class=${share < 10 ? "warn" : ""}>${share} %</span>`;
};

const nodeRows = (nodes, own) => nodes.map((node) => row([
  [html`<b>${node.node}</b>${node.is_controller ? html`<span class="tag">controller</span>` : nothing}${node.node === own ? html`<span class="tag wide">this page</span>` : nothing}`],
  [node.address ?? "–", "mono wide"], [state(node)], [count(node.leader_count), "n"], [count(node.replica_count), "n wide"],
  [size(node.log_bytes), "n"], [free(node), "n"],
]));

const NODE_HEADS = [["Node"], ["Address", "wide"], ["State"], ["Leads", "n"], ["Replicas", "n wide"], ["Log size", "n"], ["Disk free", "n"]];

/** Where a finding leads. */
function more({ about, check }) {
  if (about?.group !== undefined) return [link("groups", about.group), "Why"];
  if (about?.topic) return [link("topics", about.topic, check === "loss" ? "settings" : "partitions"), check === "loss" ? "Settings" : "Partitions"];
  return about?.node === undefined ? null : ["#/nodes", "Nodes"];
}

const finding = (found) => {
  const to = more(found);
  const isError = found.level === "error";
  return html`<li><span class=${isError ? "bad" : "warn"} role="img" aria-label=${isError ? "Wrong" : "Worth a look"}>${isError ? "✕" : "▲"}</span>
    <p>${found.sentence}${found.advice ? html`<br><small><code>${found.advice}</code></small>` : nothing}</p>${to ? html`<a href=${to[0]}>${to[1]}</a>` : nothing}</li>`;
};

const missing = (sentences) => (sentences?.length ? html`<p class="panel notice">${sentences.join("; ")}.</p>` : nothing);

const overview = {
  title: () => "Overview",
  want: () => "overview",
  draw({ overview: of, plots: lines, ...data }, app) {
    const controller = of.nodes.find((node) => node.is_controller);
    return html`<h1>${of.verdict.replace(/\.$/, "")}</h1>
      <p class="sub">${counted(data.topic_count, "topic")}, ${counted(data.partition_count, "partition")}, ${counted(data.group_count, "group")}.
        ${controller ? `Node ${controller.node} is the controller.` : "There is no controller."}</p>
      ${of.findings.length ? html`<ul class="todo panel" aria-label="Findings">${of.findings.map(finding)}</ul>` : nothing}${missing(data.missing)}
      ${plots(lines, app.draw, [
        { title: "Records in", unit: "per second, by topic", lines: lines.records_in, show: rate },
        { title: "Consumer lag", unit: "records, by group", lines: lines.lag, show: count },
        ...(lines.produce_p99_ms ? [{ title: "Produce latency", unit: `p99, node ${data.node}`, lines: [{ name: "p99", values: lines.produce_p99_ms }], show: span, isLog: true }] : []),
        ...(lines.log_bytes.length ? [{ title: "Log size", unit: "by node", lines: lines.log_bytes, show: size }] : []),
      ])}
      <h2>Nodes</h2>${table(NODE_HEADS, nodeRows(of.nodes, data.node), "", "Nodes")}${command("chronik status")}`;
  },
};

const readers = (groups) => groups.length
  ? groups.map(({ group, lag }) => html`<span><a href=${link("groups", group)}>${group}</a> <span class=${lag > 1000 ? "warn" : "muted"}>${count(lag)}</span></span> `)
  : html`<span class="muted">no group</span>`;

const topics = {
  title: () => "Topics",
  want: (_, query) => `topics?${query}`,
  draw(data, app, _, query) {
    const rows = data.topics.map((topic) => row([
      [html`<a href=${link("topics", topic.topic)}>${topic.topic}</a>${topic.is_record_count_bound ? html`<span class="tag">compacted</span>` : nothing}${topic.offline_count ? failed("") : topic.behind_count ? warned("") : nothing}`, "wrap"],
      [(topic.is_record_count_bound ? "≤ " : "") + count(topic.record_count), "n"], [size(topic.size_bytes), "n"], [rate(topic.rate), "n wide"],
      [topic.partition_count, "n wide"], [topic.replica_count, "n wide"], [html`${readers(topic.groups)}${topic.group_count > topic.groups.length ? html`<a href=${link("topics", topic.topic, "groups")}>all ${count(topic.group_count)}</a>` : nothing}`, "readers"],
    ]));
    return html`<h1>Topics</h1><p class="sub">What is stored, and who reads it with how much to go.</p>
      <div class="tools">${finder(query, "Find a topic", app.change)}
        <label><input type="checkbox" .checked=${query.has("internal")} @change=${(event) => app.change("internal", event.target.checked ? "1" : "")}> internal</label>
        ${button(app, "New topic…", {
          title: "New topic", path: "topics", verb: "Create", then: ({ topic: name }) => (location.hash = link("topics", name.trim())),
          fields: [{ name: "topic", label: "Name", isRequired: true }, { name: "partitions", label: "Partitions", type: "number", hint: "as the cluster has it" },
            { name: "replicas", label: "Replicas", type: "number", hint: "as the cluster has it" }, { name: "is_compacted", label: "Compacted: only the last record of each key stays", type: "checkbox" }],
        })}</div>
      ${table([sorted("Topic", query, "", ""), sorted("Records", query, "records"), sorted("Size", query, "size"), sorted("In, per second", query, "rate", "n wide"), ["Partitions", "n wide"], ["Replicas", "n wide"], ["Read by, and lag"]], rows,
        query.get("find") ? "No topic has such a name." : html`There are no topics yet. <code>chronik topic create hello</code> makes one.`, "Topics")}
      ${cut(data.topics.length, data.found_count, "topics")}${command("chronik topic list")}`;
  },
};

const TABS = { messages: "Messages", partitions: "Partitions", groups: "Groups", settings: "Settings" };

const topic = {
  title: ([name]) => name,
  want: ([name]) => `topics/${encodeURIComponent(name)}`,
  draw(data, app, [name, tab = "messages"], query) {
    const sum = (field) => data.partitions.reduce((all, partition) => all + (field(partition) ?? 0), 0);
    const records = sum(({ start, end }) => end - start);
    return html`<h1>${name}</h1><p class="sub">${data.is_compacted ? "≤ " : ""}${counted(records, "record")}, ${data.partitions.some(({ size_bytes: bytes }) => bytes !== null) ? `${size(sum(({ size_bytes: bytes }) => bytes))},` : ""}
      ${counted(data.partitions.length, "partition")}, ${rate(data.rate)} per second</p>
      <div class="tabs" role="navigation" aria-label="Parts of the topic">${Object.entries(TABS).map(([key, text]) => html`<a href=${link("topics", name, key)} aria-current=${key === tab ? "page" : nothing}>${text}</a>`)}</div>
      ${(TOPIC_TABS[tab] ?? TOPIC_TABS.messages)(data, app, name, query)}`;
  },
};

/** Where a topic is changed. */
const path = (name) => `topics/${encodeURIComponent(name)}`;

const TOPIC_TABS = {
  messages: (data, app, name, query) => messages(app, name, data, query),
  partitions: (data, app, name) => html`${table(
    [["Partition"], ["Leader"], ["Replicas"], ["In sync"], ["First offset", "n wide"], ["Next offset", "n"], ["Size", "n"]],
    data.partitions.map((partition) => row([
      [partition.partition], [partition.leader === null ? failed("offline") : `node ${partition.leader}`], [partition.replicas.join(", ")],
      [partition.in_sync.length === partition.replicas.length ? good("all") : warned(partition.in_sync.join(", ") || "none")],
      [count(partition.start), "n wide"], [count(partition.end), "n"], [size(partition.size_bytes), "n"],
    ])), "", "Partitions")}
    <p class="actions">${button(app, "More partitions…", {
      title: `Partitions of ${name}`, path: `${path(name)}/partitions`, verb: "Add", text: "Records with a key may go to another partition from then on.",
      fields: [{ name: "count", label: "Partitions then", type: "number", value: data.partitions.length + 1, isRequired: true }],
    })} ${button(app, "Replicas…", {
      title: `Replicas of ${name}`, path: `${path(name)}/replicas`, verb: "Change", text: "Copies are made in the background.",
      fields: [{ name: "count", label: "Copies of each partition", type: "number", value: data.partitions[0]?.replicas.length ?? 1, isRequired: true }],
    })} ${button(app, "Trim…", { ...deletion(`old records of ${name}`, name, `${path(name)}/trim`, null, [{ name: "before", label: "Older than", isTime: true, hint: "2d, 2026-12-21, or end for all", isRequired: true }]), verb: "Delete records" })}
    ${button(app, "Delete…", { ...deletion(name, name, `${path(name)}/delete`, () => (location.hash = "#/topics")), verb: "Delete topic" })}</p>
    ${command(`chronik topic describe ${word(name)}`)}`,
  groups: (data) => html`${table([["Group"], ["State"], ["Members", "n"], ["Lag", "n"]],
    data.groups.map((group) => row([[html`<a href=${link("groups", group.group)}>${group.group}</a>`, "wrap"], [groupState(group)], [count(group.member_count), "n"], [count(group.lag), "n"]])),
    "No group reads this topic.", "Groups")}`,
  settings: (_, app, name) => {
    const { configs, error } = app.once(`topics/${encodeURIComponent(name)}/configs`);
    if (error) return html`<p class="panel notice" role="alert">${error}</p>`;
    if (!configs) return html`<p class="panel empty">Reading…</p>`;
    const source = { topic: "this topic", node: "the node", cluster: "all nodes", start: "the node's start", default: "default" };
    const own = [...configs].sort((one, other) => (other.source === "topic") - (one.source === "topic"));
    return html`${table([["Setting"], ["Value"], ["Set by", "wide"], ...(app.mayChange ? [["Change", "n"]] : [])], own.map((config) => row([
      [config.name, "mono wrap"], [meaning(config), "wrap"], [config.source === "topic" ? html`<b>this topic</b>` : html`<span class="muted">${source[config.source] ?? config.source}</span>`, "wide"],
      ...(app.mayChange ? [[button(app, "Change…", {
        title: config.name, path: `${path(name)}/configs`, verb: "Set", text: "Without a value the cluster's holds.",
        fields: [{ name: "value", label: "Value", value: config.value ?? "" }], body: ({ value }) => ({ name: config.name, value: value === "" ? null : value }),
      }), "n"]] : []),
    ])), "", "Settings")}${command(`chronik config get topic ${word(name)}`)}`;
  },
};

/** A setting's value, and what it means in units. */
function meaning({ name, value }) {
  if (value === null || value === "") return html`<span class="muted">none</span>`;
  if (value === "9223372036854775807") return html`<span class="muted">no limit</span>`;
  const number = Number(value);
  if (name.endsWith(".ms") && number >= 1000 && number < 1e15) {
    const [length, unit] = [[86400000, "day"], [3600000, "hour"], [60000, "minute"], [1000, "second"]].find(([ms]) => number >= ms);
    return html`${value} <span class="muted">${counted(+(number / length).toFixed(1), unit)}</span>`;
  }
  return name.endsWith(".bytes") && number >= 1000 && number < 1e15 ? html`${value} <span class="muted">${size(number)}</span>` : value;
}

const groupState = (group) =>
  group.state === "Empty" ? (group.lag ? warned("no members") : html`<span class="muted">no members</span>`) : group.state === "Stable" ? good("stable") : warned(group.state);

const groups = {
  title: () => "Groups",
  want: (_, query) => `groups?${query}`,
  draw(data, app, _, query) {
    const rows = data.groups.map((group) => row([
      [html`<a href=${link("groups", group.group)}>${group.group}</a>`, "wrap"], [groupState(group)], [count(group.member_count), "n wide"], [count(group.lag), "n"],
      [group.topics.map((name) => html`<span><a href=${link("topics", name)}>${name}</a></span> `), "readers wide"], [`node ${group.coordinator}`, "wide"],
    ]));
    return html`<h1>Groups</h1><p class="sub">Who reads what, and how much is to go.</p>${missing(data.missing)}
      <div class="tools">${finder(query, "Find a group", app.change)}</div>
      ${table([sorted("Group", query, "", ""), ["State"], ["Members", "n wide"], sorted("Lag", query, "lag"), ["Topics", "wide"], ["Coordinator", "wide"]], rows,
        query.get("find") ? "No group has such a name." : "No group has read anything yet. One comes into being with its first consumer.", "Groups")}
      ${cut(data.groups.length, data.found_count, "groups")}${command("chronik group list")}`;
  },
};

const group = {
  title: ([id]) => id,
  want: ([id]) => `groups/${encodeURIComponent(id)}`,
  draw(data, app, [id]) {
    const most = Math.max(...data.partitions.map(({ lag }) => lag ?? 0), 1);
    const named = new Map(data.members.map((member) => [member.id, member]));
    const at = (partition) => `${link("topics", partition.topic, "messages")}?partition=${partition.partition}&from=${partition.committed}`;
    const rows = data.partitions.map((partition) => row([
      [html`<a href=${link("topics", partition.topic)}>${partition.topic}</a>`, "wrap"], [partition.partition, "n"], [partition.lag === null ? "–" : bar(partition.lag, most)],
      [partition.committed === null ? html`<span class="warn" title="auto.offset.reset decides where it begins">never</span>`
        : partition.lag ? html`<a href=${at(partition)} title="The record that comes next">${count(partition.committed)}</a>` : count(partition.committed), "n"],
      [count(partition.end), "n wide"], [named.get(partition.member)?.client_id ?? "–", "wide"],
    ]));
    const members = data.members.map((member) => row([
      [html`${member.client_id}<br><small class="muted">${member.instance_id ?? member.id}</small>`, "wrap"], [member.host, "mono"], [count(member.partitions.length), "n"],
    ]));
    return html`<h1>${id}</h1><p class="sub">${data.why}</p><div class="two"><div>
      ${table([["Topic"], ["Partition", "n"], ["Lag"], ["Committed", "n"], ["End", "n wide"], ["Member", "wide"]], rows, "It has committed nothing and reads nothing.", "Partitions")}
      <p class="actions">${button(app, "Reset…", {
        title: `Where ${id} goes on`, path: `groups/${encodeURIComponent(id)}/reset`, verb: "Reset", text: "Its members must have stopped. Records between are read again, or skipped.",
        fields: [{ name: "to", label: "To", isTime: true, hint: "start, end, 2h, 21:30 or 2026-12-21T21:30", isRequired: true }, { name: "topic", label: "Topic", hint: "all that it reads" }],
        body: ({ to, topic: only }) => ({ to, topic: only || null }),
      })} ${button(app, "Delete…", { ...deletion(id, id, `groups/${encodeURIComponent(id)}/delete`, () => (location.hash = "#/groups")), verb: "Delete group" })}</p></div>
      <div><h2>Members</h2>${table([["Client"], ["Host"], ["Partitions", "n"]], members, "Nobody is here.", "Members")}
      <h2>What happened, and why</h2>${happened(app, id)}</div></div>${command(`chronik group describe ${word(id)}`)}`;
  },
};

/** How much of a move is done. */
const progress = ({ bytes_left: left, bytes_copied: done }) =>
  left === null || !(left + done) ? nothing
    : html`<svg class="bar" viewBox="0 0 70 6" role="img" aria-label="${Math.floor((100 * done) / (left + done))} % copied"><rect class="rest" width="70" height="6" rx="2"></rect><rect width=${(70 * done) / (left + done)} height="6" rx="2"></rect></svg>`;

const nodes = {
  title: () => "Nodes",
  want: () => "nodes",
  draw(data, app) {
    const stops = data.nodes.filter((node) => node.state !== "away").map((node) => html`<li>
      <span class=${node.may_stop ? "ok" : "warn"} aria-hidden="true">${node.may_stop ? "✓" : "▲"}</span>
      <p>${node.may_stop ? `Node ${node.node} may stop now.` : `Node ${node.node} must not stop now.`}
        ${node.without.length ? html`<br><small>Without it: ${node.without.map((found) => found.sentence).join("; ")}.</small>` : nothing}</p></li>`);
    const moves = data.moves.map((move) => row([
      [html`<a href=${link("topics", move.topic, "partitions")}>${move.topic}</a>`, "wrap"], [move.partition, "n"], [move.adding.join(", ") || "–"], [move.removing.join(", ") || "–", "wide"],
      [html`${progress(move)} ${size(move.bytes_left)}`, "n"],
    ]));
    return html`<h1>Nodes</h1><p class="sub">What each node does, how much room it has, and whether it may be restarted.</p>
      ${table(NODE_HEADS, nodeRows(data.nodes, data.node), "", "Nodes")}
      <h2>Restarts</h2>${data.may_describe ? html`<ul class="todo panel">${stops}</ul>` : html`<p class="panel empty">Disks, moves and restarts need DESCRIBE on the cluster.</p>`}
      ${moves.length ? html`<h2>${counted(data.move_count, "partition")} on the way</h2>${table([["Topic"], ["Partition", "n"], ["To node"], ["From node", "wide"], ["Left to copy", "n"]], moves, "", "Moves")}
        <p class="actions">${button(app, "Leave all where they were…", { title: "Partitions stay", path: "moves/cancel", verb: "Cancel the moves", text: "What was copied is removed.", fields: [] })}</p>` : nothing}
      <h2>Clients</h2>${connected(app)}
      ${command(moves.length ? "chronik move list --watch" : "chronik status --without 2")}`;
  },
};

/** Who is connected, and with what. */
function connected(app) {
  const { clients: list, missing: without, error } = app.again("clients", 5000);
  if (!list) return html`<p class="panel empty">${error ?? "Reading…"}</p>`;
  const rows = list.map((client) => row([
    [client.client_id || html`<span class="muted">no name: nodes that copy records</span>`, "wrap"], [client.software || "–", "wide"], [client.host, "mono"], [client.user.replace("User:ANONYMOUS", "–"), "wide wrap"],
    [count(client.connection_count), "n"], [client.nodes.join(", "), "wide"],
  ]));
  return html`${table([["Client"], ["Software", "wide"], ["Host"], ["User", "wide"], ["Connections", "n"], ["To nodes", "wide"]], rows, "Nobody is connected.", "Clients")}${missing(without)}`;
}

/** What has happened, the newest first; to one thing where `about` names it. */
function happened(app, about) {
  const { events: list, missing: without, error } = app.again(`events${about ? `?about=${encodeURIComponent(about)}` : ""}`);
  if (!list) return html`<p class="panel empty">${error ?? "Reading…"}</p>`;
  const rows = list.map((event) => row([
    [time(event.time).slice(0, -4), "mono"], ...(about ? [] : [[event.node, "n wide"]]),
    [html`${event.is_warning ? html`<span class="warn" role="img" aria-label="Warning">▲</span> ` : nothing}${about || !event.about || event.text.includes(event.about) ? nothing : html`<b>${event.about}</b>: `}${event.text}`, "wrap"],
  ]));
  return html`${table([[`Time, ${zone()}`], ...(about ? [] : [["Node", "n wide"]]), ["What happened, and why"]], rows, "Nothing has happened since the nodes started.", "Events")}${missing(without)}`;
}

const events = {
  title: () => "Events",
  want: () => "pulse",
  draw: (_, app, __, query) => html`<h1>Events</h1><p class="sub">Changes of leaders, replicas, groups, nodes and settings, with their causes. The newest first.</p>
    <div class="tools"><input type="search" placeholder="A topic, a group or a node   /" aria-label="About" .value=${query.get("about") ?? ""} @change=${(event) => app.change("about", event.target.value.trim())}></div>
    ${happened(app, query.get("about"))}${command(`chronik events${query.get("about") ? ` ${word(query.get("about"))}` : ""}`)}`,
};

/** The page of an address, with what stands behind its name. */
export function find([name = "", ...rest]) {
  if (name === "") return [overview, []];
  const [list, one] = { topics: [topics, topic], groups: [groups, group], nodes: [nodes], events: [events] }[name] ?? [];
  return rest.length && one ? [one, rest] : [list, rest];
}
