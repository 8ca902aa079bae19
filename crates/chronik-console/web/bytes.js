// Decodes record keys and values for display: as text, hex, numbers or UUIDs, or in the Schema Registry wire format.

import { html, nothing } from "./text.js";
import { link } from "./parts.js";
import { hexDump, hexOf, size } from "./format.js";

export const FORMATS = { "": "auto", text: "text", hex: "hex", integer: "integer", float: "float", uuid: "UUID", schema: "schema id" };
export const SCHEMA_TYPES = { AVRO: "Avro", PROTOBUF: "Protobuf", JSON: "JSON Schema" };
/** Control characters that text does not contain. Valid UTF-8 with one of them, such as a small integer, is binary. */
const CONTROL = /[\0-\x08\x0e-\x1a\x1c-\x1f\x7f]/;
/** Larger numbers after a zero byte are more likely other data than schema ids. */
const SCHEMA_ID_MAX = 0xffffff;
const PREVIEW_CHARS = 400, PREVIEW_DIGITS = 64;
/** Longer text gets a block of its own in an opened record. */
const INLINE_CHARS = 120;

export const bytesOf = (hex) => Uint8Array.from(hex.match(/../g) ?? [], (byte) => parseInt(byte, 16));
const textOf = (part) => (typeof part === "string" ? part : part.text);
const shortened = (text, max) => (text.length > max ? `${text.slice(0, max).replace(/[\ud800-\udbff]$/, "")}…` : text);
const label = (text) => html`<span class="kind">${text}</span>`;

/** The functions below take a part as the API sends it: a string, or an object with `text` or `hex`. */
export const isBinary = (part) => textOf(part) === undefined || CONTROL.test(textOf(part));
export const toHex = (part) => part.hex ?? hexOf(textOf(part));
/** Invalid UTF-8 becomes U+FFFD. */
export const toText = (part) => textOf(part) ?? new TextDecoder().decode(bytesOf(part.hex));
const lengthOf = (part) => part.size_bytes ?? new TextEncoder().encode(part).length;

/** Returns the schema id and the payload, if the part starts with a zero byte and a plausible id. */
export function schemaOf(part) {
  if (!part || !isBinary(part) || lengthOf(part) < 5) return null;
  const hex = toHex(part), id = parseInt(hex.slice(2, 10), 16);
  if (!hex.startsWith("00") || id === 0 || id > SCHEMA_ID_MAX) return null;
  try {
    return { id, payload: new TextDecoder("utf-8", { fatal: true }).decode(bytesOf(hex.slice(10))) };
  } catch {
    return { id, payload: { hex: hex.slice(10) } };
  }
}

/** Decodes a fixed-size value as Kafka's serializers write it. Returns undefined if the length does not fit. */
export function decode(part, format) {
  const length = lengthOf(part);
  if (length > 16) return undefined;
  const hex = toHex(part), view = new DataView(bytesOf(hex).buffer);
  if (format === "integer" && [1, 2, 4, 8].includes(length)) return String(BigInt.asIntN(length * 8, BigInt(`0x${hex}`)));
  if (format === "float" && length === 4) return String(+view.getFloat32(0).toPrecision(7));
  if (format === "float" && length === 8) return String(view.getFloat64(0));
  if (format === "uuid" && length === 16) return hex.replace(/(.{8})(.{4})(.{4})(.{4})/, "$1-$2-$3-$4-");
  return undefined;
}

/** Renders a key, value or header on one line, labelling null, empty and binary data. */
export function preview(part, chosen) {
  const format = Object.hasOwn(FORMATS, chosen) ? chosen : "";
  if (part === null) return label("null");
  if (part === "") return label("empty");
  const length = lengthOf(part), hex = () => shortened(toHex(part), PREVIEW_DIGITS);
  if (format === "text" || (!format && !isBinary(part))) {
    return html`${shortened(toText(part), PREVIEW_CHARS)}${part.is_cut ? html` ${label(size(length))}` : nothing}`;
  }
  if (format === "hex") return hex();
  const decoded = decode(part, format || (length >= 4 ? "integer" : ""));
  if (decoded !== undefined) return format ? decoded : html`${decoded} ${label(`int${length * 8}`)}`;
  const schema = !format || format === "schema" ? schemaOf(part) : null;
  if (!schema) return html`${label(`${size(length)}${isBinary(part) ? " binary" : ""}`)} ${hex()}`;
  const { id, payload } = schema;
  return html`${label(`schema ${id}`)} ${isBinary(payload) ? shortened(toHex(payload), PREVIEW_DIGITS) : shortened(payload, PREVIEW_CHARS)}`;
}

/** Whether a part needs more than the one line of `preview`. */
export const isLong = (part) => part !== null && (isBinary(part) ? lengthOf(part) * 2 > PREVIEW_DIGITS : toText(part).length > INLINE_CHARS || toText(part).includes("\n"));

/** Renders a key or header completely, with its line breaks. `download` is the URL of a part that the node has truncated. */
export const whole = (part, name, download) => (isLong(part)
  ? html`<pre class="panel" tabindex="0" aria-label=${name}>${isBinary(part) ? hexDump(toHex(part)) : toText(part)}</pre>
    ${part.is_cut ? html`<p class="muted">This is truncated. Its full size is ${size(part.size_bytes)}: <a href=${download} download>download it</a>.</p>` : nothing}`
  : preview(part));

/** Links to the schema that a key or value names. `schema` is a record's `key_schema` or `value_schema`. */
export const schemaLink = ({ id, guid, subject }, text) =>
  html`<a href="${link("schema", id ?? guid)}?${new URLSearchParams({ subject })}">${text}</a>`;

/** Renders a record's `key` or `value` on one line: decoded with its schema, unless a raw format is chosen. */
export function previewOf(record, name, chosen) {
  const schema = record[`${name}_schema`];
  if (!schema || (chosen && Object.hasOwn(FORMATS, chosen))) return preview(record[name], chosen);
  // A small 64-bit integer starts like a schema id of 0, and deserves no warning.
  if (schema.error && schema.id === 0) return preview(record[name]);
  if (schema.error) return html`<span class="warn" role="img" aria-label="Not decoded: ${schema.error}" title="Not decoded: ${schema.error}">▲</span> ${preview(record[name])}`;
  return html`${schemaLink(schema, `${SCHEMA_TYPES[schema.format]} ${schema.id ?? schema.guid.slice(0, 8)}`)} ${preview(schema.decoded, "text")}`;
}
