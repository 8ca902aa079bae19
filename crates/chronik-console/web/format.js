// Numbers, sizes and times as people read them.

/** Digits in groups of three, as in the sentences of the server. */
export const count = (value) =>
  value === null || value === undefined ? "–" : String(Math.round(value)).replace(/\B(?=(\d{3})+$)/g, ",");

/** A noun with its number. */
export const counted = (value, noun) => `${count(value)} ${noun}${value === 1 ? "" : "s"}`;

/** Bytes with a unit; one digit behind the point below ten. */
export function size(bytes) {
  if (bytes === null || bytes === undefined) return "–";
  const units = ["B", "kB", "MB", "GB", "TB", "PB"];
  let unit = 0;
  while (bytes >= 999.5 && unit < 5) [bytes, unit] = [bytes / 1000, unit + 1];
  return `${bytes >= 9.95 || unit === 0 ? Math.round(bytes) : bytes.toFixed(1)} ${units[unit]}`;
}

/** Records per second. */
export const rate = (value) =>
  value === null || value === undefined ? "–" : value < 9.95 ? value.toFixed(value === 0 ? 0 : 1) : count(value);

/** Milliseconds with a unit. */
export const span = (ms) =>
  ms >= 1000 ? `${+(ms / 1000).toFixed(1)} s` : ms >= 10 ? `${Math.round(ms)} ms` : `${+ms.toFixed(1)} ms`;

// Times are UTC, as in the logs, or of the browser's zone; every head of a column names which.
let isLocal = false;
try {
  isLocal = localStorage.getItem("zone") === "local";
} catch {
  // Where nothing may be stored, times are UTC.
}

export const zone = () => (isLocal ? Intl.DateTimeFormat().resolvedOptions().timeZone : "UTC");

export function changeZone() {
  isLocal = !isLocal;
  try {
    localStorage.setItem("zone", isLocal ? "local" : "utc");
  } catch {
    // It holds until the page is closed.
  }
}

const two = (number, digits = 2) => String(number).padStart(digits, "0");

/** Date and time of day with milliseconds; the time of day alone where the date is today's. */
export function time(iso, withDate = false) {
  if (!iso) return "–";
  const at = new Date(iso);
  if (Number.isNaN(at.getTime())) return String(iso);
  const [date, clock] = parts(at);
  return withDate || date !== parts(new Date())[0] ? `${date} ${clock}` : clock;
}

/** A typed time of the zone that is shown, as UTC: the server, and an address that is sent on, know no other. */
export function typedTime(text) {
  const [, date, clock] = /^(\d{4}-\d\d-\d\d)?[T ]?(\d\d?:\d\d(?::\d\d(?:\.\d+)?)?)?$/.exec(text.trim()) ?? [];
  if (!isLocal || !(date || clock)) return text;
  const at = new Date(`${date ?? parts(new Date())[0]}T${(clock ?? "00:00").replace(/^\d:/, "0$&")}`);
  if (!date && at > Date.now()) at.setDate(at.getDate() - 1);
  return Number.isNaN(at.getTime()) ? text : at.toISOString();
}

function parts(at) {
  if (!isLocal) return [at.toISOString().slice(0, 10), at.toISOString().slice(11, 23)];
  return [
    `${at.getFullYear()}-${two(at.getMonth() + 1)}-${two(at.getDate())}`,
    `${two(at.getHours())}:${two(at.getMinutes())}:${two(at.getSeconds())}.${two(at.getMilliseconds(), 3)}`,
  ];
}

/** The time of day to the second. */
export const clock = (ms) => parts(new Date(ms))[1].slice(0, 8);

/** JSON with line breaks, its numbers and texts as they stand there: 1152921504606846976 stays what it is. */
export function laidOut(text) {
  let depth = 0;
  const line = () => `\n${"  ".repeat(depth)}`;
  return text.trim().replace(/("(?:\\.|[^"\\])*")|([{[])\s*([}\]])|([{[])\s*|\s*([}\]])|,\s*|:\s*|\s+/g, (all, string, open, close, begin, end) => {
    if (string) return string;
    if (close) return open + close;
    if (begin) return begin + (depth++, line());
    if (end) return (depth--, line()) + end;
    return all[0] === "," ? `,${line()}` : all[0] === ":" ? ": " : "";
  });
}

/** Hexadecimal digits as a dump: offset, sixteen bytes, and what of them is readable. */
export function dump(hex) {
  const lines = [];
  for (let at = 0; at < hex.length; at += 32) {
    const bytes = hex.slice(at, at + 32).match(/../g) ?? [];
    const text = bytes.map((byte) => parseInt(byte, 16)).map((code) => (code > 31 && code < 127 ? String.fromCharCode(code) : "."));
    lines.push(`${two((at / 2).toString(16), 6)}  ${bytes.join(" ").padEnd(47)}  ${text.join("")}`);
  }
  return lines.join("\n");
}

/** UTF-8 of a text, as hexadecimal digits. */
export const hexOf = (text) => Array.from(new TextEncoder().encode(text), (byte) => two(byte.toString(16))).join("");
