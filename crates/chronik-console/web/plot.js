// Line plots with the latest values in the legend and a crosshair that all plots share.

import { html, svg, nothing } from "./text.js";
import { clock } from "./format.js";

const HEIGHT = 118, TOP = 10, FOOT = 16, LEFT = 46;

/** The pointer's position as a fraction of the time range, shared by all plots on the page. */
let pointer = null;

/** Renders plots in two columns. `beside` fills the cell after them. */
export function plots(data, draw, list, beside = nothing) {
  const follow = (event) => {
    const box = event.currentTarget.getBoundingClientRect();
    pointer = Math.min(1, Math.max(0, (event.clientX - box.left - LEFT) / (box.width - LEFT)));
    draw();
  };
  const leave = () => {
    pointer = null;
    draw();
  };
  return html`<div class="plots">${list.map((plot) => figure(data, plot, follow, leave))}${beside}</div>`;
}

/** Returns the lines of a plot with one series, which are none if it has no values. */
export const line = (name, values) => (values.some((value) => value !== null) ? [{ name, values }] : []);

function figure({ at, gap_ms: gapMs }, { title, unit, lines, show, isLog }, follow, leave) {
  const index = pointer === null ? at.length - 1 : nearest(at, at[0] + pointer * (at.at(-1) - at[0]));
  const named = lines.map(({ name, values }) => `${name}: ${values[index] === null ? "–" : show(values[index])}`);
  return html`<figure class="panel"><figcaption><b>${title}</b><span>${unit}</span></figcaption>
    <svg role="img" aria-label=${`${title}: ${named.join(", ") || "no data yet"}`} @pointermove=${follow} @pointerleave=${leave}
      viewBox="0 0 ${width()} ${HEIGHT}" preserveAspectRatio="none">${at.length > 1 && lines.length ? drawing(at, gapMs, lines, show, isLog) : nothing}</svg>
    <div class="legend">${lines.length
      ? named.map((text, color) => html`<span><i class="c${color + 1}"></i>${text}</span>`)
      : html`<span class="muted">No data yet.</span>`}</div></figure>`;
}

/** Returns the width of one plot in pixels, so that its text is not stretched. */
function width() {
  const page = Math.min(document.documentElement.clientWidth, 1240);
  return page > 760 ? (page - 40 - 12) / 2 - 26 : page - 24 - 26;
}

function nearest(at, time) {
  let best = 0;
  at.forEach((other, index) => {
    if (Math.abs(other - time) < Math.abs(at[best] - time)) best = index;
  });
  return best;
}

function drawing(at, gapMs, lines, show, isLog) {
  const plotWidth = width(), [first, last] = [at[0], at.at(-1)];
  const scaled = (value) => (isLog ? Math.log10(Math.max(value, 0.1)) : value);
  const all = lines.flatMap(({ values }) => values.filter((value) => value !== null).map(scaled));
  const max = Math.max(...all, isLog ? -1 : 0);
  const step = 10 ** Math.floor(Math.log10(max || 1));
  // The middle line needs an integer label.
  const tops = step === 1 ? [2, 4, 6, 8, 10] : [1, 2, 3, 4, 5, 6, 8, 10];
  const low = isLog ? Math.floor(Math.min(...all)) : 0;
  const high = isLog ? Math.max(Math.ceil(max), low + 1) : (tops.map((times) => times * step).find((top) => max <= top) ?? 1);
  const x = (time) => LEFT + ((time - first) / (last - first)) * (plotWidth - LEFT - 2);
  const y = (value) => TOP + (1 - (scaled(value) - low) / (high - low)) * (HEIGHT - TOP - FOOT);
  const rows = [0, 0.5, 1].map((share) => (isLog ? 10 ** (low + share * (high - low)) : share * high));
  return svg`
    ${rows.map((value) => svg`<line class="grid" x1=${LEFT} x2=${plotWidth} y1=${y(value)} y2=${y(value)}></line>
      <text x=${LEFT - 6} y=${y(value) + 4} text-anchor="end">${show(value)}</text>`)}
    ${[0, 0.5, 1].map((share) => svg`<text x=${x(first + share * (last - first))} y=${HEIGHT - 2}
      text-anchor=${["start", "middle", "end"][share * 2]}>${clock(first + share * (last - first))}</text>`)}
    ${lines.map(({ values }, index) => svg`<path class="c${index + 1}" d=${path(at, gapMs, values, x, y)}></path>`)}
    ${pointer === null ? nothing : svg`<line class="cross" x1=${LEFT + pointer * (plotWidth - LEFT - 2)} x2=${LEFT + pointer * (plotWidth - LEFT - 2)} y1=${TOP} y2=${HEIGHT - FOOT}></line>`}`;
}

/** Samples more than `gapMs` apart are not connected, because no data was collected between them. */
function path(at, gapMs, values, x, y) {
  let drawn = "", before = null;
  values.forEach((value, index) => {
    if (value === null) {
      before = null;
      return;
    }
    const isGap = before === null || at[index] - before > gapMs;
    drawn += `${isGap ? "M" : "L"}${x(at[index]).toFixed(1)} ${y(value).toFixed(1)}`;
    before = at[index];
  });
  return drawn;
}
