// The state of remote storage on the overview, and a topic's bytes in the bucket.

import { html, nothing, row, table } from "./parts.js";
import { counted, size } from "./format.js";

/** Formats a time span in its largest unit. */
function span(ms) {
  const [length, unit] = [[86400000, "day"], [3600000, "hour"], [60000, "minute"]].find(([least]) => ms >= 2 * least) ?? [1000, "second"];
  return counted(Math.round(ms / length), unit);
}

const HEADERS = [["Location"], ["Tiered", "n"], ["Backup only", "n wide"], ["Upload lag", "n"], ["Checkpoint age", "n"]];

const figures = (remote) => table(HEADERS, [row([
  [remote.location ?? "–", "mono wrap"], [size(remote.remote_bytes), "n"], [size(remote.backup_bytes), "n wide"],
  [`${size(remote.upload_lag_bytes)}, ${span(remote.upload_lag_ms)}`, "n"], [remote.has_checkpoint ? span(remote.checkpoint_age_ms) : "no checkpoint", "n"],
])], "", "Remote storage");

const remark = (text) => html`<p class="sub remark wrap">${text}</p>`;

/** The overview's section. A cluster without remote storage has none. */
export function remoteStorage(remote) {
  if (!remote) return nothing;
  const error = remote.last_error;
  return html`<h2>Remote storage</h2>${remote.nodes.length ? figures(remote) : nothing}
    ${error ? remark(`Last error, ${span(error.age_ms)} ago on node ${error.node}: ${error.message ?? "see its log"}`) : nothing}
    ${remote.missing.length ? remark(`Not included: ${remote.missing.join("; ")}.`) : nothing}`;
}

/** Names what the bucket holds of a topic: "remote", "backup", or `null` for nothing. */
export const uploadedTier = (topic) => (topic.is_tiered ? "remote" : topic.partitions.some(({ remote_bytes: bytes }) => bytes) ? "backup" : null);

/** Sums the uploaded bytes of a topic. `null` if those of a partition are unknown. */
export const uploadedBytes = (topic) =>
  topic.partitions.reduce((all, { remote_bytes: bytes = null }) => (all === null || bytes === null ? null : all + bytes), 0);
