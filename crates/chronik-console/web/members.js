// The assignments of the members of consumer, share and streams groups.

import { clipped, html, nothing, row, table, warned } from "./parts.js";

/** The epoch of a static member that has left and is expected to return. */
const LEFT_STATIC_EPOCH = -2;

/** The cell that names a member. */
export const clientCell = (member) => [html`${member.client_id}<small class="muted">${clipped(member.instance_id ?? member.id)}</small>`, "wrap"];

const list = (names, kind = "wrap") => [names.join(", ") || "–", kind];

const consumer = {
  headers: [["Protocol", "wide"], ["Epoch", "n wide"], ["Subscription", "wide"], ["Current"], ["Target"], ["Status"]],
  cells(member) {
    const target = new Set(member.target);
    const status = member.epoch === LEFT_STATIC_EPOCH ? warned("left temporarily") : member.partitions.some((name) => !target.has(name)) ? warned("revoking") : nothing;
    return [
      [member.protocol ?? "–", "wide"], [member.epoch, "n wide"], list([...member.subscribed_topics, ...(member.subscribed_regex ? [`/${member.subscribed_regex}/`] : [])], "wrap wide"),
      list(member.partitions), list(member.target), [status],
    ];
  },
};

const share = {
  headers: [["Epoch", "n wide"], ["Subscription", "wide"], ["Assignment"]],
  cells: (member) => [[member.epoch, "n wide"], list(member.subscribed_topics, "wrap wide"), list(member.partitions)],
};

const streams = {
  headers: [["Process", "wide"], ["Epoch", "n wide"], ["Active"], ["Standby"], ["Warm-up", "wide"], ["Status"]],
  cells(member, group) {
    const roles = ["active", "standby", "warmup"].map((role) => [member.tasks[role], member.target_tasks[role]].map((ids) => list(ids)[0]));
    const [active, standby, warmup] = roles.map(([current, target]) => (current === target ? current : `${current} → ${target}`));
    const status = member.epoch === LEFT_STATIC_EPOCH ? "left temporarily" : member.topology_epoch < group.topology.epoch ? "outdated topology"
      : member.is_behind ? "reconciling" : roles.some(([current, target]) => current !== target) ? "waiting for tasks" : null;
    return [[clipped(member.process_id), "wide"], [member.epoch, "n wide"], [active, "wrap"], [standby, "wrap"], [warmup, "wrap wide"], [status ? warned(status) : nothing]];
  },
};

/** Renders the current and target assignments of a group that has epochs. */
export function assignments(group) {
  const { headers, cells } = { share, streams }[group.type] ?? consumer;
  const rows = group.members.map((member) => row([clientCell(member), ...cells(member, group)]));
  return html`<h2>Assignments</h2>${table([["Client"], ...headers], rows, "", "Assignments")}`;
}
