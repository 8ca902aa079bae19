// The list of groups, and the page of one group with its forms.

import { bar, clipped, command, good, html, lagOf, link, missing, nothing, row, searchField, shellQuote, sortableHeader, table, truncationNotice, warned } from "./parts.js";
import { count, counted, rate } from "./format.js";
import { line, plots } from "./plot.js";
import { button, deletion } from "./forms.js";
import { assignments, clientCell } from "./members.js";

export const groupState = (group) =>
  group.out_of_range ? warned(group.out_of_range.deleted_offset_count ? "unread records deleted" : "beyond the log end")
  : group.state === "Empty" ? (group.lag ? warned("no members") : html`<span class="muted">no members</span>`) : group.state === "Stable" ? good("stable") : warned(group.state === "NotReady" ? "not ready" : group.state);

export const memberCount = (group) => count(group.members_error ? null : group.member_count);

/** Summarizes a group's type, assignor and epochs. Classic groups have no epochs. */
const groupProtocol = (group) =>
  [["Type", group.type], ["assignor", group.assignor], ["group epoch", group.group_epoch], ["assignment epoch", group.assignment_epoch], ["topology epoch", group.topology?.epoch ?? null]]
    .filter(([, value]) => value !== null).map((pair) => pair.join(" ")).join(", ");

/** Explains why a streams group is not ready. */
const notReady = (why) => html`<div class="panel notice" role="status">Not ready: ${why.reason}.
  ${[["source", why.missing_source_topics], ["internal", why.missing_internal_topics]].map(([kind, names]) => (names.length ? html`<br>Missing ${kind} topics: ${names.join(", ")}` : nothing))}
  <br>Remedy: <code>${why.remedy}</code></div>`;

/** Explains why the consumers cannot continue at the group's offsets. */
const outOfRange = (why) => html`<div class="panel notice" role="status">Out of range: ${why.reason}.<br>Remedy: <code>${why.remedy}</code></div>`;

/** The effect of a reset, for the group types in which it is more than new committed offsets. */
const RESET_EFFECTS = {
  share: "The start offsets move, and acknowledged records after them are delivered again.",
  streams: "Records between the old and new offsets are replayed or skipped. State stores and repartition topics are not reset.",
};

export const groups = {
  title: () => "Groups",
  dataPath: (_, query) => `groups?${query}`,
  draw(data, app, _, query) {
    const rows = data.groups.map((group) => row([
      [html`<a href=${link("groups", group.group)}>${group.group}</a>`, "wrap"], [groupState(group)], [memberCount(group), "n wide"], [lagOf(group), "n"],
      [group.topics.map((name) => html`<span><a href=${link("topics", name)}>${name}</a></span> `), "readers wide"], [group.type, "wide"], [`node ${group.coordinator}`, "wide"],
    ]));
    return html`<h1>Groups</h1><p class="sub">Consumer, share and streams groups with their topics and lag.</p>${missing(data.missing)}
      <div class="tools">${searchField(query, "Find a group", app.setParameter)}</div>
      ${table([sortableHeader("Group", query, "", ""), ["State"], ["Members", "n wide"], sortableHeader("Lag", query, "lag"), ["Topics", "wide"], ["Type", "wide"], ["Coordinator", "wide"]], rows,
        query.get("find") ? "No matching groups." : "No groups yet. A group is created when its first consumer joins.", "Groups")}
      ${truncationNotice(data.groups.length, data.found_count, "groups")}${command("chronik group list")}`;
  },
};

const removal = (group) => ({ name: "remove_members", label: "Remove the members first, if their consumers were killed", type: "checkbox", when: () => group.state !== "Empty" });

/** The number of partitions that a plan lists. */
const PLAN_ROWS_MAX = 200;

const resetPlan = (isShare) => ({ changes, effects, notes }) => html`${table(
  [["Topic"], ["Partition", "n"], [isShare ? "Start" : "Committed", "n"], ["New", "n"], ["Effect"]],
  changes.slice(0, PLAN_ROWS_MAX).map((it, index) => row([[clipped(it.topic)], [it.partition, "n"], [count(it.committed), "n"], [count(it.becomes), "n"], [effects[index], "effect"]])), "", "Plan")}
  ${changes.length > PLAN_ROWS_MAX ? html`<p class="muted">And ${counted(changes.length - PLAN_ROWS_MAX, "more partition")}.</p>` : nothing}
  ${notes.length ? html`<ul class="muted" tabindex="0">${notes.slice(0, PLAN_ROWS_MAX).map((note) => html`<li>${note}</li>`)}</ul>` : nothing}`;

/** The form that resets a group. With the partition `skipped`, it moves the group past its next record there. */
function resetForm(group, skipped) {
  const fixed = skipped && { to: "next", topic: skipped.topic, partitions: String(skipped.partition) };
  const path = `groups/${encodeURIComponent(group.group)}/reset`;
  const body = (values) => {
    const { to, topic, partitions } = fixed ?? values;
    return {
      to, topic: topic?.trim() || null, remove_members: Boolean(values.remove_members),
      partitions: (partitions ?? "").split(/[, ]/).filter(Boolean).map((word) => (/^\d+$/.test(word) ? Number(word) : word)),
    };
  };
  return {
    title: fixed ? `Reset ${group.group} past its next record in ${fixed.topic}-${fixed.partitions}` : `Reset the offsets of ${group.group}`, path, body, verb: "Reset", isWide: true,
    text: `Stop the group's consumers first. ${RESET_EFFECTS[group.type] ?? "Records between the old and new offsets are replayed or skipped."}`,
    fields: fixed ? [removal(group)] : [
      { name: "to", label: "To", isTime: true, hint: "start, end, an offset, +1, -10, 2h, 21:30 or 2026-12-21T21:30", isRequired: true },
      { name: "topic", label: "Topic", hint: group.topology ? "all source topics" : "all of the group's topics" },
      { name: "partitions", label: "Partitions", hint: "all, or a list such as 0,1" }, removal(group),
    ],
    preview: {
      path: (values) => (fixed ?? values).to.trim() && `${path}?${new URLSearchParams(Object.entries(body(values)).filter(([, value]) => value))}`,
      draw: resetPlan(group.type === "share"), hint: "Enter a position to see the plan.", verb: "Refresh plan", isRequired: true,
    },
  };
}

/** Says whether a group is catching up. */
function trend({ trend: found, out_of_range: isOutOfRange }) {
  if (isOutOfRange) return html`${warned("No trend.")} The lag counts only the records that still exist.`;
  if (!found) return html`<span class="muted">The trend needs two samples of the lag.</span>`;
  const change = `by ${rate(Math.abs(found.records_per_second))} records per second over the last ${found.over}`;
  return {
    caught_up: html`${good("Caught up.")} Nothing is left to read.`,
    falling: html`${good("Catching up.")} The lag fell ${change}. At this rate, it reaches 0 in about ${found.remaining}.`,
    rising: html`${warned("Falling behind.")} The lag rose ${change}.`,
    steady: html`Steady. The lag has neither risen nor fallen over the last ${found.over}.`,
  }[found.direction];
}

/** The page of one group. `eventTable` renders its events. */
export const groupPage = (eventTable) => ({
  title: ([id]) => id,
  dataPath: ([id]) => `groups/${encodeURIComponent(id)}`,
  draw(data, app, [id]) {
    const maxLag = Math.max(...data.partitions.map(({ lag }) => lag ?? 0), 1);
    const named = new Map(data.members.map((member) => [member.id, member]));
    const isShare = data.type === "share";
    const owners = (partition) => (partition.members ?? [partition.member]).flatMap((member) => named.get(member)?.client_id ?? []).join(", ") || "–";
    const at = (partition) => `${link("topics", partition.topic, "messages")}?partition=${partition.partition}&from=${partition.committed}`;
    const rows = data.partitions.map((partition) => row([
      [clipped(partition.topic, html`<a href=${link("topics", partition.topic)}>${partition.topic}</a>`)], [partition.partition, "n"], [partition.lag === null ? "–" : bar(partition.lag, maxLag, lagOf(partition))],
      [partition.committed === null ? (isShare && partition.lag === null ? "–" : html`<span class="warn" title=${isShare ? "No start offset; share.auto.offset.reset applies" : "No committed offset; auto.offset.reset applies"}>none</span>`)
        : partition.lag ? html`<a href=${at(partition)} title=${isShare ? "Show the record at the start offset" : "Show the next record to be consumed"}>${count(partition.committed)}</a>` : count(partition.committed), "n"],
      [count(partition.end), "n wide"], [clipped(owners(partition)), "wide"],
      ...(app.mayChange ? [[partition.lag && partition.committed !== null
        ? button(app, "Skip…", resetForm(data, partition)) : nothing, "n"]] : []),
    ]));
    const members = data.members.map((member) => row([
      clientCell(member), [member.host, "mono"], [count(member.partitions.length), "n"],
    ]));
    return html`<h1>${id}</h1><p class="sub">${data.why}</p><p class="sub wrap">${groupProtocol(data)}.</p>
      ${data.out_of_range ? outOfRange(data.out_of_range) : nothing}${data.not_ready ? notReady(data.not_ready) : nothing}${missing(data.offsets_error && [`Cannot describe the start offsets: ${data.offsets_error}`])}
      ${plots(data.plots, app.draw, [{ title: "Lag", unit: "records", lines: line("lag", data.plots.lag), show: count }],
        html`<div class="panel trend"><b>Trend</b><p>${trend(data)}</p></div>`)}
      <div class="two"><div>
      ${table([["Topic"], ["Partition", "n"], ["Lag"], [isShare ? "Start offset" : "Committed", "n"], ["End", "n wide"], [isShare ? "Members" : "Member", "wide"], ...(app.mayChange ? [["Change", "n"]] : [])], rows, "No offsets or assigned partitions.", "Partitions")}
      <p class="actions">${button(app, "Reset…", resetForm(data))}
        ${button(app, "Delete…", { ...deletion(id, id, `groups/${encodeURIComponent(id)}/delete`, () => (location.hash = "#/groups"), [removal(data)]), verb: "Delete group" })}</p></div>
      <div><h2>Members</h2>${table([["Client"], ["Host"], ["Partitions", "n"]], members, data.members_error ? `Cannot describe the members: ${data.members_error}.` : "No members.", "Members")}
      <h2>Events</h2>${eventTable(app, id)}</div></div>
      ${data.group_epoch !== null && data.members.length ? assignments(data) : nothing}${command(`chronik group describe ${shellQuote(id)}`)}`;
  },
});
