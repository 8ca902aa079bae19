// The form that replays dead letters. It shows the plan first, and then replays exactly the offsets of that plan.

import { html } from "./text.js";
import { button } from "./forms.js";
import { row, table } from "./parts.js";
import { PARTITIONERS } from "./write.js";
import { count, counted } from "./format.js";

const drawPlan = ({ plan: { targets, scanned_count: scanned, warnings = [] } }) => html`<p>${count(targets.reduce((sum, target) => sum + target.record_count, 0))} of ${counted(scanned, "dead letter")} will be replayed.</p>
  ${table([["To topic"], ["Records", "n"], ["Offsets in the queue"]], targets.map((target) =>
    row([[target.topic, "wrap"], [count(target.record_count), "n"], [target.offsets, "mono wrap"]])), "", "Plan")}
  ${warnings.map((warning) => html`<p class="panel notice">Warning: ${warning}.</p>`)}`;

/** `selection` has the first values of the fields `filter`, `partition`, `from` and `offsets`. */
export function replayButton(app, queue, text, selection) {
  const path = `topics/${encodeURIComponent(queue)}/records/replay`;
  const when = ({ offsets }) => !offsets;
  return button(app, text, {
    title: `Replay dead letters of ${queue}`, path, verb: "Replay", isWide: true,
    text: "The records get the current time, and return to their partitions if the letters name them. The letters stay here, and every group of a target topic receives the records.",
    fields: [
      { name: "to", label: "To topic", hint: "the topic in each letter's headers" },
      { name: "filter", label: "Only letters that match", hint: "all" },
      { name: "partition", label: "Only this partition", type: "number", hint: "all", when },
      { name: "from", label: "From an offset or time", isTime: true, hint: "start", when },
      { name: "offsets", label: "Only these offsets", hint: "such as 0:15-20,3:7" },
      { name: "by_key", label: "Partition all records by key", type: "checkbox" },
      { name: "partitioner", label: "Key hash", type: "select", options: PARTITIONERS },
      { name: "keep_error_headers", label: "Keep the headers that describe the failure", type: "checkbox" },
    ].map((field) => ({ ...field, value: selection[field.name] })),
    preview: { verb: "Show plan", action: `${path}/plan`, isRequired: true, hint: "Show the plan to continue. It changes nothing.", draw: drawPlan },
    body: (values, shown) => (shown ? { ...values, partition: null, from: null, offsets: shown.plan.offsets } : values),
  });
}
