// The pages for the schema registry. They fetch their data when opened, and do not poll: each denied request would be
// written to the audit log.

import { command, good, html, link, nothing, pager, row, searchField, shellQuote, table, warned } from "./parts.js";
import { counted, count, isJson, prettyJson } from "./format.js";
import { SCHEMA_TYPES } from "./bytes.js";
import { compareLines, differences } from "./diff.js";
import { button } from "./forms.js";
import { registration } from "./register.js";

/** How long a search waits for the next keystroke. Each search reads a page of subjects from the registry. */
const TYPING_MS = 250;
const OWNERS = { missing: "created by the first write", managed: "managed by this cluster", external: "written by another registry", mirror: "a mirror" };

/** The last loaded list, which stays on screen while the next search loads. */
let shown = {}, typingTimer = null;
/** The last comparison, because the page is drawn again with every event. */
let compared = {};

const withQuery = (path, values) => `${path}?${new URLSearchParams(Object.entries(values).filter(([, value]) => value))}`;
const typeOf = ({ format }) => SCHEMA_TYPES[format] ?? format ?? "–";
const inherited = (value, isOwn) => (value ? html`${value}${isOwn ? nothing : html`<span class="tag">default</span>`}` : "–");
const versionLink = ({ subject, version }) => html`<a href=${withQuery(link("schemas", subject), { version })}>${subject}, version ${version}</a>`;
const pretty = (text) => (isJson(text) ? prettyJson(text) : text.trimEnd());

const NO_REGISTRY = html`<div class="panel empty"><p><b>This cluster has no schema registry.</b> With one, the console shows
  subjects and decodes Avro, Protobuf and JSON Schema records.</p>
  <p>To use the built-in registry, set <code>CHRONIK_SCHEMA_REGISTRY_PORT=8081</code> on every node.</p>
  <p>To use another registry, set <code>CHRONIK_CONSOLE_SCHEMA_REGISTRY_URL</code>, or run <code>chronik console --schema-registry URL</code>.</p></div>`;

/** Renders a response with `draw`, or why there is none. */
function loaded(app, data, draw) {
  if (data.status === 403) return html`<p class="panel empty" role="alert"><b>Not permitted.</b> ${data.error}</p>`;
  if (data.error) return html`<p class="panel notice" role="alert">${data.error} <button @click=${app.refresh}>Try again</button></p>`;
  if (data.has_registry === false) return NO_REGISTRY;
  return data.has_registry ? draw(data) : html`<p class="panel empty">Loading…</p>`;
}

const subjectTable = (subjects, empty) => table(
  [["Subject"], ["Type"], ["Latest version", "n"], ["Id", "n"], ["Compatibility", "wide"]],
  subjects.map((subject) => row([
    [html`<a href=${link("schemas", subject.subject)}>${subject.subject}</a>${subject.problem ? html`<br><small>${warned(subject.problem)}</small>` : nothing}`, "wrap name"],
    [typeOf(subject)], [subject.version ?? "–", "n"], [subject.id ?? "–", "n"], [inherited(subject.compatibility, subject.has_own_compatibility), "wide"],
  ])), empty, "Subjects");

function registryStatus({ url, registry, registry_problem: problem, is_restricted: isRestricted }) {
  const line = url ? html`External registry at <code>${url}</code>.`
    : registry ? html`${registry.writable ? good("Writable") : warned("Read-only")}. Topic <code>${registry.topic}</code> is ${OWNERS[registry.owner] ?? registry.owner}:
      ${counted(registry.schemas, "schema")}${registry.skipped_records ? `, ${counted(registry.skipped_records, "skipped record")}` : ""}.` : nothing;
  return html`<p class="sub wrap">${line} ${isRestricted ? "Only the subjects of your topics are listed. Viewing all requires DESCRIBE and DESCRIBE_CONFIGS on the cluster." : nothing}</p>
    ${[...registry?.problems ?? [], ...problem ? [problem] : []].map((text) => html`<p class="panel notice">${text}</p>`)}`;
}

const list = {
  title: () => "Schemas",
  dataPath: () => "pulse",
  draw(_, app, __, query) {
    const response = app.fetchOnce(withQuery("schemas", { find: query.get("find"), skip: query.get("skip") }));
    if (Object.keys(response).length) shown = response;
    const search = (name, value) => {
      const { hash } = location;
      clearTimeout(typingTimer);
      typingTimer = setTimeout(() => hash === location.hash && app.setParameters({ [name]: value, skip: "" }), TYPING_MS);
    };
    return html`<h1>Schemas</h1>${loaded(app, shown, (data) => html`${registryStatus(data)}
      <div class="tools">${searchField(query, "Find subjects", search)}
        <span class="muted" role="status">${data.found_count < data.count ? `${count(data.found_count)} of ` : ""}${counted(data.count, "subject")}</span>
        <button @click=${app.refresh}>Refresh</button>${button(app, "Register…", registration())}</div>
      ${subjectTable(data.subjects, data.count ? "No matching subjects." : "No subjects to show. A serializer registers its schema with the first record.")}
      ${pager(app, data)}${command("chronik schema list")}`)}`;
  },
};

/** The tab of a topic's page. */
export const topicSubjects = (app, topic, query) => loaded(app, app.fetchOnce(withQuery("schemas", { topic, skip: query.get("skip") })), (data) =>
  html`${subjectTable(data.subjects, html`No subject is named after this topic, such as <code>${topic}-value</code>.`)}${pager(app, data)}
    <p class="actions">${button(app, "Register…", registration(`${topic}-value`))}</p>`);

const schemaText = (schema) => html`<pre class="panel source" tabindex="0" role="region" aria-label="Schema">${schema.pretty ??= pretty(schema.schema)}</pre>`;
const entries = (title, items) => html`<dt>${title}</dt>${items.length ? items.map((item) => html`<dd>${item}</dd>`) : html`<dd>none</dd>`}`;
const jsonEntry = (title, text) => (text ? html`<dt>${title}</dt><dd><pre tabindex="0">${pretty(text)}</pre></dd>` : nothing);

const facts = (schema) => html`<dt>Type</dt><dd>${typeOf(schema)}</dd>
  ${schema.guid ? html`<dt>GUID</dt><dd class="mono">${schema.guid}</dd>` : nothing}
  ${entries("References", schema.references.map((reference) => html`<code>${reference.name}</code>: ${versionLink(reference)}`))}
  ${jsonEntry("Metadata", schema.metadata)}${jsonEntry("Rule set", schema.rule_set)}`;

/** Returns everything that makes a version distinct, as lines. */
const comparedText = (schema) => [
  `Type: ${typeOf(schema)}`, ...schema.references.map(({ name, subject, version }) => `Reference: ${name} is ${subject}, version ${version}`),
  ...schema.metadata ? [`Metadata: ${pretty(schema.metadata)}`] : [], ...schema.rule_set ? [`Rule set: ${pretty(schema.rule_set)}`] : [],
];

function comparison(app, name, to, version) {
  return loaded(app, app.fetchOnce(withQuery("schemas/version", { subject: name, version })), (from) => {
    if (compared.from !== from || compared.to !== to) {
      const others = compareLines(comparedText(from).join("\n"), comparedText(to).join("\n")).filter(({ mark }) => mark !== " ");
      const lines = [...others.map((line) => ({ ...line, left: "", right: "" })), ...compareLines(pretty(from.schema), pretty(to.schema))];
      compared = { from, to, view: differences(lines, `Differences from version ${from.version} to version ${to.version}`) };
    }
    return compared.view;
  });
}

const subject = {
  title: ([name]) => name,
  dataPath: () => "pulse",
  draw(_, app, [name], query) {
    const body = (data) => {
      const [version, other] = [query.get("version") ?? String(data.versions.at(-1)), query.get("compare")];
      const options = (chosen, prefix) => data.versions.toReversed().map((number) => html`<option value=${number} .selected=${String(number) === chosen}>${prefix} ${number}</option>`);
      const current = app.fetchOnce(withQuery("schemas/version", { subject: name, version }));
      const next = () => registration(name, { ...current, text: (current.pretty ??= pretty(current.schema)) }, () => app.setParameters({ version: "", compare: "" }));
      const change = (parameter) => (event) => app.setParameter(parameter, event.target.value);
      return html`<p class="sub">${counted(data.versions.length, "version")}${data.topic ? html`, for topic <a href=${link("topics", data.topic)}>${data.topic}</a>` : nothing}.</p>
        <div class="tools"><select aria-label="Version" @change=${change("version")}>${options(version, "version")}</select>
          <select aria-label="Compare with" @change=${change("compare")}><option value="" .selected=${!other}>compare with…</option>${options(other, "changes since version")}</select>
          <button @click=${app.refresh}>Refresh</button>${current.schema ? button(app, "Register…", next()) : nothing}</div>
        ${loaded(app, current, (schema) => html`<div class="two">
          <div>${other ? comparison(app, name, schema, other) : schemaText(schema)}</div>
          <dl>${schema.is_deleted ? html`<dt>State</dt><dd>${warned(`Version ${schema.version} is soft-deleted.`)}</dd>` : nothing}<dt>Id</dt><dd><a href=${withQuery(link("schema", schema.id), { subject: name })}>${schema.id}</a></dd>${facts(schema)}
            ${entries("Referenced by", [...schema.referenced_by.map(versionLink), ...schema.has_more_referrers ? ["and others"] : []])}
            <dt>Compatibility</dt><dd>${inherited(data.compatibility, data.has_own_compatibility)}</dd>
            <dt>Mode</dt><dd>${inherited(data.mode, data.has_own_mode)}</dd>${jsonEntry("Config", data.config)}</dl></div>`)}
        ${command(["chronik schema", ...(other ? ["diff", name, other, version] : ["get", name, "--version", version]).map(shellQuote)].join(" "))}`;
    };
    return html`<h1>${name}</h1>${loaded(app, app.fetchOnce(withQuery("schemas/subject", { subject: name })), body)}`;
  },
};

/** A schema by its id or GUID, as a record names it. */
const byId = {
  title: ([id]) => `Schema ${id}`,
  dataPath: () => "pulse",
  draw: (_, app, [id], query) => html`<h1>Schema ${id}</h1>${loaded(app, app.fetchOnce(withQuery("schemas/id", { id, subject: query.get("subject") })), (schema) =>
    html`<p class="sub">Records refer to this schema by its id.</p><div class="two"><div>${schemaText(schema)}</div>
      <dl>${entries("Subjects", [...schema.versions.map(versionLink), ...schema.has_more_versions ? ["and others"] : []])}${facts(schema)}</dl></div>`)}`,
};

export const SCHEMA_PAGES = { schemas: [list, subject], schema: [list, byId] };
