// The page for links. It polls only while it shows a link: each denied request would be written to the audit log.

import { bar, clipped, command, failed, good, html, link, nothing, row, shellQuote, table, warned } from "./parts.js";
import { count, counted } from "./format.js";

const POLL_MS = 5000;

const state = (topic) => (topic.state === "stopped" ? failed : topic.reason ? warned : good)(topic.state);

function section({ name, source, warnings, topics, topic_count: topicCount, lag_records: lag }) {
  const lagMax = Math.max(0, ...topics.map((topic) => topic.lag_records));
  const rows = topics.map((topic) => row([
    [html`<a href=${link("topics", topic.name)}>${clipped(topic.name)}</a>`], [state(topic)],
    [bar(topic.lag_records, lagMax), "n"], [topic.reason ?? "–", "wrap"],
  ]));
  return html`<h2>${name}</h2>
    <p class="sub">From ${source.replaceAll(",", ", ")}: ${counted(topicCount, "topic")}, with a lag of ${counted(lag, "record")}.</p>
    ${warnings.map((warning) => html`<p class="panel notice">${warning}</p>`)}
    ${table([["Topic"], ["State"], ["Lag", "n"], ["Reason"]], rows, "No topic is mirrored.", `Topics of link ${name}`)}
    ${topicCount > topics.length ? html`<p class="sub">Showing the ${count(topics.length)} topics with problems or the most lag.</p>` : nothing}
    ${command(`chronik link status ${shellQuote(name)}`)}`;
}

function body(app) {
  const { links: list, error, status } = app.fetchOnce("links").links?.length ? app.poll("links", POLL_MS) : app.fetchOnce("links");
  if (status === 403) return html`<p class="panel empty" role="alert"><b>Not permitted.</b> Viewing links requires DESCRIBE on the cluster.</p>`;
  const notice = error ? html`<p class="panel notice" role="alert">${error} <button @click=${app.refresh}>Try again</button></p>` : nothing;
  if (!list) return error ? notice : html`<p class="panel empty">Loading…</p>`;
  if (list.length) return html`${notice}${list.map(section)}`;
  return html`<p class="panel empty">This cluster has no links. <button @click=${app.refresh}>Refresh</button></p>
    ${command("chronik link create NAME --source HOST:PORT")}`;
}

export const links = {
  title: () => "Links",
  dataPath: () => "pulse",
  draw: (_, app) => html`<h1>Links</h1><p class="sub">Topics that are copied from other clusters, with identical offsets.</p>${body(app)}`,
};
