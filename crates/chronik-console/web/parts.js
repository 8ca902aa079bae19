// What several pages consist of. Everything goes through lit's templates, so names and values stay text.

import { html, nothing } from "./vendor/lit-html.js";
import { count } from "./format.js";

export { html, nothing };

/** The address of a page; its parts may hold any character. */
export const link = (...segments) => `#/${segments.map(encodeURIComponent).join("/")}`;

/** A table: heads as [text, class], rows as templates, and what stands there when there are none. */
export const table = (heads, rows, empty, label) =>
  rows.length
    ? html`<div class="panel scroll" tabindex="0" role="region" aria-label=${label}><table>
        <thead><tr>${heads.map(([text, kind = "", sort]) => html`<th scope="col" class=${kind} aria-sort=${sort ?? nothing}>${text}</th>`)}</tr></thead>
        <tbody>${rows}</tbody></table></div>`
    : html`<p class="panel empty">${empty}</p>`;

/** One row, its cells as [content, class]. */
export const row = (cells) => html`<tr>${cells.map(([content, kind = ""]) => html`<td class=${kind}>${content}</td>`)}</tr>`;

/** The head of a column by which rows can be sorted. */
export const sorted = (text, query, by, kind = "n") => {
  const isBy = (query.get("sort") ?? "") === by;
  const to = new URLSearchParams(query);
  if (by) to.set("sort", by);
  else to.delete("sort");
  const [path] = location.hash.split("?");
  return [html`<a href=${to.size ? `${path}?${to}` : path}>${text}${isBy ? (by ? " ↓" : " ↑") : ""}</a>`, kind, isBy ? (by ? "descending" : "ascending") : undefined];
};

export const good = (text) => html`<span class="ok" aria-hidden="true">✓</span> ${text}`;
export const warned = (text) => html`<span class="warn" aria-hidden="true">▲</span> ${text}`;
export const failed = (text) => html`<span class="bad" aria-hidden="true">✕</span> ${text}`;

/** A bar beside a number, as long as its share of the largest. */
export const bar = (value, most) =>
  html`<svg class="bar" viewBox="0 0 70 6" preserveAspectRatio="none" aria-hidden="true"><rect width=${most ? Math.max(value ? 1 : 0, (70 * value) / most) : 0} height="6" rx="2"></rect></svg>${count(value)}`;

/** The line that shows the same on the command line. */
export const command = (text) => html`<p class="command">On the command line: <code>${text}</code></p>`;

/** A word as a shell takes it. */
export const word = (text) => (/^[\w./:=@%+,-]+$/.test(text) && !text.startsWith("-") ? text : `'${text.replaceAll("'", "'\\''")}'`);

/** A field that narrows a list down, kept in the address. */
export const finder = (query, label, change) =>
  html`<input type="search" placeholder="${label}   /" aria-label=${label} .value=${query.get("find") ?? ""}
    @input=${(event) => change("find", event.target.value)}>`;

/** What a list says that was cut. */
export const cut = (shown, found, noun) =>
  found > shown ? html`<p class="sub">${count(shown)} of ${count(found)} ${noun} are shown; search to see others.</p>` : nothing;
