// The form that writes a record: a new one, or an edited copy of a stored one.

import { html, nothing } from "./text.js";
import { button } from "./forms.js";
import { bytesOf, isBinary, toHex, toText } from "./bytes.js";
import { hexOf, prettyJson } from "./format.js";

const recordsPath = (topic) => `topics/${encodeURIComponent(topic)}/records/encoded`;

/** How a key selects a partition. */
export const PARTITIONERS = [["", "default"], ["murmur2", "murmur2, as in Java"], ["crc32", "crc32, as in librdkafka"]];

/** A text field turns each CR into LF, so it can hold only text whose line breaks are all LF or all CRLF. */
const isEditable = (text) => !isBinary(text) && (!text.includes("\r") || !/[\r\n]/.test(text.replaceAll("\r\n", "")));

/** Returns the format and the text in which bytes are edited. */
const shown = (part) => (part === null ? { format: "null", text: "" }
  : part.hex === undefined && isEditable(toText(part)) ? { format: "text", text: toText(part) } : { format: "hex", text: toHex(part) });

/** The state of a key, a value or a header's value. Its format is `text`, `hex`, `null`, or `schema` for JSON to encode. */
function entry(part, json) {
  const first = json === undefined ? shown(part) : { format: "schema", text: json };
  return { ...first, first, stored: part, isLocked: Boolean(part?.is_cut) };
}

const isEdited = ({ format, text, first }) => format !== first.format || text !== first.text;

/** Returns the members of a record's JSON for an entry. */
function members(name, { format, text }, label = name) {
  if (format !== "hex") return { [name]: format === "null" ? null : text };
  const digits = text.replace(/^\s*0x|\s/g, "");
  if (digits.length % 2 || /[^\da-f]/i.test(digits)) throw new Error(`The ${label} must be pairs of hex digits.`);
  return { [`${name}_base64`]: btoa(Array.from(bytesOf(digits), (byte) => String.fromCharCode(byte)).join("")) };
}

/** Shows the same bytes in another format. */
function convert(part, format) {
  if (part.format === "text" && format === "hex") part.text = hexOf(part.text);
  if (part.format === "hex" && format === "text") {
    members("bytes", part, "text");
    const digits = part.text.replace(/^\s*0x|\s/g, "").toLowerCase();
    const text = new TextDecoder("utf-8", { ignoreBOM: true }).decode(bytesOf(digits));
    if (hexOf(text) !== digits || !isEditable(text)) throw new Error("These bytes are not text. To replace them, empty the field first.");
    part.text = text;
  }
  part.format = format;
}

function newDraft(topic, subjects) {
  const blank = (name) => ({ ...entry(""), format: subjects[name] ? "schema" : "text", schema: subjects[name] && `the latest schema of ${topic}-${name}` });
  return { topic, key: blank("key"), value: blank("value"), headers: [], partition: "" };
}

/** The draft of a dead letter is a copy of its original. */
function copiedDraft(topic, stored) {
  const record = stored.original ?? { topic, ...stored };
  const copy = (name) => {
    const { decoded, id, guid, message } = record[`${name}_schema`] ?? {};
    if (typeof decoded !== "string") return entry(name === "key" ? record.key ?? "" : record.value);
    return { ...entry(record[name], name === "key" ? decoded : prettyJson(decoded)), isLocked: false, schema: `schema ${id ?? guid}${message ? `, as ${message}` : ""}` };
  };
  const headers = (record.headers ?? []).map(([name, value]) => ({ name: entry(name), value: entry(value) }));
  return { topic: stored.dead_letter_of ?? topic, letterOf: stored.dead_letter_of, source: { topic, partition: stored.partition, offset: stored.offset }, record, key: copy("key"), value: copy("value"), headers };
}

/** Unless the user chooses, a copy stays in its partition as long as it has the same topic and key. */
const partitionOf = (draft) => draft.partition ?? (draft.topic === draft.record?.topic && !isEdited(draft.key) ? String(draft.record.partition) : "");

function body({ draft }) {
  const { record: stored, headers } = draft;
  const hasNewHeaders = draft.hasOtherHeaders || headers.some(({ name, value }) => isEdited(name) || isEdited(value));
  const keep = stored ? [...["key", "value"].filter((name) => !isEdited(draft[name])), ...(hasNewHeaders ? [] : ["headers"])] : [];
  const result = { record: { partition: partitionOf(draft) === "" ? null : Number(partitionOf(draft)) } };
  if (result.record.partition === null && draft.partitioner) result.partitioner = draft.partitioner;
  for (const name of ["key", "value"]) {
    const isNull = keep.includes(name) || (name === "key" && draft.key.text === "");
    Object.assign(result.record, isNull ? { [name]: null } : members(name, draft[name]));
    result[`encode_${name}`] = !isNull && draft[name].format === "schema";
  }
  if (!keep.includes("headers")) {
    if (headers.some(({ name, value }) => name.isLocked || value.isLocked)) throw new Error("A header is too large to edit. Remove it, or leave all headers unchanged.");
    result.record.headers = headers.map(({ name, value }) => ({ ...members("name", name, "header's name"), ...members("value", value, `header ${name.text}`) }));
  }
  return stored ? { ...result, original: { ...draft.source, keep } } : result;
}

function editor(app, form, draft) {
  /** Wraps an event handler that changes the draft. */
  const on = (change) => (event) => {
    try {
      form.error = null;
      change(event.target);
    } catch (error) {
      form.error = error.message;
    }
    app.draw();
  };
  const field = (part, label, rows, hint = "") => {
    const edit = on(({ value }) => {
      part.hasCrlf ||= part.text.includes("\r\n");
      part.text = part.hasCrlf ? value.replaceAll("\n", "\r\n") : value;
    });
    const isOff = part.isLocked || part.format === "null", text = part.format === "null" ? "" : part.text;
    return rows || part.text.includes("\n")
      ? html`<textarea aria-label=${label} rows=${rows || 3} spellcheck="false" ?disabled=${isOff} .value=${text} @input=${edit}></textarea>`
      : html`<input type="text" aria-label=${label} autocomplete="off" spellcheck="false" placeholder=${hint} ?disabled=${isOff} .value=${text} @input=${edit}>`;
  };
  const formats = (part, label, names) => (names.includes(part.format) && !part.isLocked ? html`<select aria-label="Format of the ${label}" @change=${on((select) => {
    const format = select.value;
    select.value = part.format;
    convert(part, format);
    select.value = format;
  })}>${names.map((name) => html`<option .selected=${name === part.format}>${name}</option>`)}</select>` : nothing);
  const check = (text, isChecked, change) => html`<label class="check"><input type="checkbox" .checked=${isChecked} @change=${on(({ checked }) => change(checked))}> ${text}</label>`;
  const payload = (part, label, rows, hint) => html`<div class="title">${label}${part.isLocked ? ": too large to edit, and sent unchanged" : ""}${formats(part, label.toLowerCase(), ["text", "hex"])}</div>
    ${field(part, label, rows, hint)}
    ${part.schema && part.format !== "null" && !part.stored.is_cut ? check(`Encode this JSON with ${part.schema}`, part.format === "schema", (isOn) =>
      Object.assign(part, !draft.record ? { format: isOn ? "schema" : "text" } : isOn ? part.first : shown(part.stored))) : nothing}`;
  const setHeaders = (headers) => on(() => Object.assign(draft, { headers: headers(), hasOtherHeaders: true }));
  const { key, value, headers } = draft;
  const isReturned = draft.topic === draft.letterOf && !isEdited(key) && !draft.partitioner;
  return html`<div class="draft">
    <div class="pair">${draft.record ? html`<label>Topic<input type="text" required autocomplete="off" spellcheck="false" .value=${draft.topic} @input=${on((input) => {
      draft.topic = input.value;
    })}></label>` : nothing}
      <label>Partition<input type="number" min="0" placeholder=${isReturned ? "as the letter names it" : "by key"} .value=${partitionOf(draft)} @input=${on((input) => {
        draft.partition = input.value;
      })}></label>
      <label>Key hash<select ?disabled=${partitionOf(draft) !== ""} @change=${on((select) => {
        draft.partitioner = select.value;
      })}>${PARTITIONERS.map(([name, text]) => html`<option value=${name}>${text}</option>`)}</select></label></div>
    ${payload(key, "Key", 0, "none")}${payload(value, "Value", 6)}
    ${check("Tombstone (a null value, which deletes the key from a compacted topic)", value.format === "null", (isOn) => {
      [value.format, value.former] = isOn ? ["null", value.format] : [value.former ?? "text"];
    })}
    <div class="title">Headers<button type="button" @click=${setHeaders(() => [...headers, { name: entry(""), value: entry("") }])}>Add header</button></div>
    ${headers.map((header, at) => html`<div class="header">${field(header.name, `Name of header ${at + 1}`, 0, "name")}
      ${field(header.value, `Value of header ${at + 1}`, 0, header.value.format === "null" ? "" : "value")}${formats(header.value, `header ${at + 1}`, ["text", "hex", "null"])}
      <button type="button" aria-label="Remove header ${at + 1}" @click=${setHeaders(() => headers.filter((other) => other !== header))}>✕</button></div>`)}</div>`;
}

/** The draft is created when the form opens, and decides the path. */
const writeForm = (app, makeDraft, texts) => ({
  ...texts, verb: "Write", isWide: true, body,
  fields: [{ name: "draft", draw(form) {
    const draft = (form.values.draft ??= makeDraft());
    form.path = recordsPath(draft.topic.trim());
    return editor(app, form, draft);
  } }],
});

export function writeButton(app, topic) {
  const subjects = (app.mayChange && app.fetchOnce(`schemas?${new URLSearchParams({ topic })}`).subjects) || [];
  const has = (name) => subjects.some(({ subject }) => subject.endsWith(`${topic}-${name}`));
  const found = { key: has("key"), value: has("value") };
  return button(app, "Write…", writeForm(app, () => newDraft(topic, found), { title: `Write a record to ${topic}` }));
}

export const resendButton = (app, topic, record) => button(app, "Edit and resend…", writeForm(app, () => copiedDraft(topic, record), {
  title: `Edit and resend ${topic}-${record.partition}:${record.offset}`,
  text: "The copy gets the current time. The original stays, and what you do not edit keeps its exact bytes.",
}));
