// The template tags of all pages. They show the control characters of each value as escapes, as the CLI does, and
// isolate right-to-left text, so that no name or record can reorder the text around it.

import * as lit from "./vendor/lit-html.js";

export const { nothing, render } = lit;

export const CONTROLS = /[\p{Cc}\p{Bidi_Control}\p{Zl}\p{Zp}]/gu;
const NAMED = { "\n": "\\n", "\r": "\\r", "\t": "\\t" };
const RIGHT_TO_LEFT = String.raw`[\u0590-\u08ff\ufb1d-\ufdff\ufe70-\ufefc\u{10800}-\u{10fff}\u{1e800}-\u{1efff}]`;
/** A phrase extends to the last right-to-left letter before a Latin letter, a quote or a line break. */
const PHRASE = new RegExp(`(${RIGHT_TO_LEFT}(?:[^A-Za-z"'\\n]*${RIGHT_TO_LEFT})?)`, "u");

/** Escapes all control characters that are not in `kept`. */
export const escaped = (text, kept = "") =>
  text.replace(CONTROLS, (char) => (kept.includes(char) ? char : NAMED[char] ?? `\\u{${char.codePointAt(0).toString(16)}}`));

function content(value, kept) {
  if (Array.isArray(value)) return value.map((item) => content(item, kept));
  if (typeof value !== "string") return value;
  const parts = escaped(value, kept).split(PHRASE);
  return parts.length === 1 ? parts[0] : parts.map((part, at) => (at % 2 ? lit.html`<bdi>${part}</bdi>` : part));
}

/** Returns the conversion for a value after this markup. Links and the values of fields stay exact. */
function conversionAfter(markup) {
  if (/<pre[^>]*>$/.test(markup)) return (value) => content(value, "\n\t");
  if (!/<[^>]*$/.test(markup)) return content;
  const isShown = /\s(title|aria-label|placeholder)=("[^"]*)?$/.test(markup);
  return (value) => (isShown && typeof value === "string" ? escaped(value) : value);
}

const conversions = new WeakMap();

const converting = (tag) => (strings, ...values) => {
  if (!conversions.has(strings)) conversions.set(strings, values.map((_, at) => conversionAfter(strings.slice(0, at + 1).join("_"))));
  return tag(strings, ...conversions.get(strings).map((convert, at) => convert(values[at])));
};

export const html = converting(lit.html), svg = converting(lit.svg);
