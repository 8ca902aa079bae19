// Components that several pages share. All content goes through lit templates, so names and values are never parsed as HTML.

import { CONTROLS, html, nothing } from "./text.js";
import { count } from "./format.js";

export { html, nothing };

/** Builds a page's URL, escaping each segment. */
export const link = (...segments) => `#/${segments.map(encodeURIComponent).join("/")}`;

/** A table. `headers` are [text, class] pairs, `rows` are templates, and `empty` is shown if there are no rows. */
export const table = (headers, rows, empty, label) =>
  rows.length
    ? html`<div class="panel scroll" tabindex="0" role="region" aria-label=${label}><table>
        <thead><tr>${headers.map(([text, kind = "", sort]) => html`<th scope="col" class=${kind} aria-sort=${sort ?? nothing}>${text}</th>`)}</tr></thead>
        <tbody>${rows}</tbody></table></div>`
    : html`<p class="panel empty">${empty}</p>`;

/** A table row whose cells are [content, class] pairs. */
export const row = (cells) => html`<tr>${cells.map(([content, kind = ""]) => html`<td class=${kind}>${content}</td>`)}</tr>`;

/** The header of a sortable column. */
export const sortableHeader = (text, query, by, kind = "n") => {
  const isBy = (query.get("sort") ?? "") === by;
  const to = new URLSearchParams(query);
  if (by) to.set("sort", by);
  else to.delete("sort");
  const [path] = location.hash.split("?");
  return [html`<a href=${to.size ? `${path}?${to}` : path}>${text}${isBy ? (by ? " ↓" : " ↑") : ""}</a>`, kind, isBy ? (by ? "descending" : "ascending") : undefined];
};

/** A name on one line, shortened with an ellipsis if it is long. The tooltip has the full text. */
export const clipped = (text, content = text) => html`<span class="clip" title=${text}>${content}</span>`;

export const good = (text) => html`<span class="ok" aria-hidden="true">✓</span> ${text}`;
export const warned = (text) => html`<span class="warn" aria-hidden="true">▲</span> ${text}`;
export const failed = (text) => html`<span class="bad" aria-hidden="true">✕</span> ${text}`;

/** A number with a bar that shows it relative to `max`. */
export const bar = (value, max, text = count(value)) =>
  html`<svg class="bar" viewBox="0 0 70 6" preserveAspectRatio="none" aria-hidden="true"><rect width=${max ? Math.max(value ? 1 : 0, (70 * value) / max) : 0} height="6" rx="2"></rect></svg>${text}`;

/** Shows the equivalent CLI command. */
export const command = (text) => html`<p class="command">On the command line: <code>${text}</code></p>`;

const shellEscape = (char) => `'$'\\u${char.codePointAt(0).toString(16).padStart(4, "0")}''`;

/** Quotes a word for the shell. */
export const shellQuote = (text) => (/^[\w./:=@%+,-]+$/.test(text) && !text.startsWith("-") ? text : `'${text.replaceAll("'", "'\\''").replace(CONTROLS, shellEscape)}'`);

/** A search field that filters a list. Its value is stored in the URL. */
export const searchField = (query, label, change) =>
  html`<input type="search" placeholder="${label}   /" aria-label=${label} .value=${query.get("find") ?? ""}
    @input=${(event) => change("find", event.target.value)}>`;

/** The notice below a truncated list. */
export const truncationNotice = (shown, found, noun) =>
  found > shown ? html`<p class="sub">Showing ${count(shown)} of ${count(found)} ${noun}; search to find others.</p>` : nothing;

/** The buttons below a list that the node splits into pages. */
export function pager(app, { skip, found_count: found, page_size: size }) {
  if (found <= size) return nothing;
  const to = (position) => () => app.setParameter("skip", position > 0 ? position : "");
  return html`<p class="more" aria-live="polite">${count(skip + 1)} to ${count(Math.min(found, skip + size))} of ${count(found)}
    <button ?disabled=${skip === 0} @click=${to(skip - size)}>Previous</button>
    <button ?disabled=${skip + size >= found} @click=${to(skip + size)}>Next</button></p>`;
}

/** The notice that says what an incomplete result lacks. */
export const missing = (sentences) => (sentences?.length ? html`<p class="panel notice">${sentences.join("; ")}.</p>` : nothing);

/** Formats the lag of a group or partition. It is an upper bound if it may include transaction markers. */
export const lagOf = ({ lag, is_lag_bound: isBound }) => `${isBound ? "≤ " : ""}${count(lag)}`;
