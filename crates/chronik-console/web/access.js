// The pages for ACLs, SCRAM users and quotas. They fetch their lists when opened, searched or changed, and do not poll:
// each denied request would be written to the audit log.

import { command, html, nothing, pager, row, searchField, table } from "./parts.js";
import { count, counted } from "./format.js";
import { button, deletion } from "./forms.js";

const TABS = { acls: "ACLs", users: "Users", quotas: "Quotas" };
/** The last loaded list, which stays on screen while the next search loads. */
let shown = {};

const plain = (name) => name.toLowerCase().replaceAll("_", " ");
const options = (names) => names.map((name) => [name, plain(name)]);
const muted = (text) => html`<span class="muted">${text}</span>`;

/** Builds a page. `actions` renders the last cell of a row, which exists only for users who may make changes. */
const page = (name, { noun, about, create, headers, cells, actions, empty, line }) => ({
  title: () => TABS[name],
  dataPath: () => "pulse",
  draw(_, app, __, query) {
    const loaded = app.fetchOnce(`${name}?${new URLSearchParams({ find: query.get("find") ?? "", skip: query.get("skip") ?? "" })}`);
    if (loaded[name] || loaded.error) shown = { name, ...loaded };
    const data = shown.name === name ? shown : {};
    const search = (key, value) => app.setParameters({ [key]: value, skip: "" });
    const list = () => html`<div class="tools">${searchField(query, `Find ${noun}s`, search)}
        <span class="muted" role="status">${data.found_count < data.count ? `${count(data.found_count)} of ` : ""}${counted(data.count, noun)}</span>
        <button @click=${app.refresh}>Refresh</button>${create(app)}</div>
      ${table([...headers, ...(app.mayChange ? [["Change", "n"]] : [])],
        data[name].map((item) => row([...cells(item), ...(app.mayChange ? [[actions(app, item), "n"]] : [])])),
        data.count ? `No matching ${noun}s.` : empty, TABS[name])}${pager(app, data)}`;
    const body = () => {
      if (data.status === 403) return html`<p class="panel empty" role="alert"><b>Not permitted.</b> ${data.error.replace(/^./, (first) => first.toUpperCase())}</p>`;
      if (data.error) return html`<p class="panel notice" role="alert">${data.error} <button @click=${app.refresh}>Try again</button></p>`;
      if (data.has_authorizer !== false) return data[name] ? list() : html`<p class="panel empty">Loading…</p>`;
      return html`<p class="panel empty"><b>This cluster has no authorizer,</b> so every client may do everything. To use ACLs, secure the cluster or set <code>authorizer.class.name</code>.</p>`;
    };
    return html`<h1>${TABS[name]}</h1><p class="sub">${about}</p>
      <div class="tabs" role="navigation" aria-label="Access sections">${Object.entries(TABS).map(([key, text]) => html`<a href="#/${key}" aria-current=${key === name ? "page" : nothing}>${text}</a>`)}</div>
      ${body()}${command(line)}`;
  },
});

const CONFIGS = ["DESCRIBE_CONFIGS", "ALTER_CONFIGS"];
/** The operations that brokers check on each resource type. */
const OPERATIONS = {
  TOPIC: ["READ", "WRITE", "CREATE", "DELETE", "ALTER", "DESCRIBE", ...CONFIGS],
  GROUP: ["READ", "DELETE", "DESCRIBE", ...CONFIGS],
  CLUSTER: ["CREATE", "ALTER", "DESCRIBE", "CLUSTER_ACTION", "IDEMPOTENT_WRITE", ...CONFIGS],
  TRANSACTIONAL_ID: ["WRITE", "DESCRIBE", "TWO_PHASE_COMMIT"],
  DELEGATION_TOKEN: ["DESCRIBE"],
  USER: ["CREATE_TOKENS", "DESCRIBE_TOKENS"],
};
const hasName = (values) => values.resource_type !== "CLUSTER";

const NEW_ACL = {
  title: "New ACL", path: "acls", verb: "Create", text: "Producers need write on a topic. Consumers need read on the topic and on their group.",
  fields: [
    { name: "principal", label: "Principal", hint: "alice, Group:payments, or * for everyone", isRequired: true },
    { name: "permission", label: "Permission", type: "select", value: "ALLOW", options: options(["ALLOW", "DENY"]) },
    { name: "resource_type", label: "Resource type", type: "select", value: "TOPIC", options: options(Object.keys(OPERATIONS)) },
    { name: "resource_name", label: "Resource name", hint: "* for all", isRequired: true, when: hasName },
    { name: "is_prefix", label: "Match every name with this prefix", type: "checkbox", when: hasName },
    { name: "operations", label: "Operations", type: "choices", options: (values) => options([...OPERATIONS[values.resource_type], "ALL"]) },
    { name: "host", label: "Host", hint: "any; or an IP address, or a range such as 10.0.0.0/8" },
  ],
  body: ({ is_prefix: isPrefix, resource_name: name, host, ...acl }) => ({ ...acl, resource_name: name ?? "", host: host || "*", pattern_type: isPrefix ? "PREFIXED" : "LITERAL" }),
};

const acls = page("acls", {
  noun: "ACL", about: "The operations that each principal is allowed or denied. A denial overrides everything else, except for super users.",
  line: "chronik acl list", empty: "No ACLs yet. Only super users have access, unless allow.everyone.if.no.acl.found is set.",
  create: (app) => button(app, "New ACL…", NEW_ACL),
  headers: [["Principal"], ["Permission"], ["Operation"], ["Resource"], ["Name"], ["Host"]],
  cells: (acl) => [
    [acl.principal, "wrap name"], [acl.permission === "DENY" ? html`<b class="bad">deny</b>` : "allow"], [plain(acl.operation)], [plain(acl.resource_type)],
    [html`${acl.resource_name}${acl.pattern_type === "PREFIXED" ? html`<span class="tag">prefix</span>` : acl.resource_name === "*" ? html`<span class="tag">all</span>` : nothing}`, "wrap name"],
    [acl.host === "*" ? muted("any") : acl.host, "mono"],
  ],
  actions: (app, { operation, ...acl }) => button(app, "Delete…", {
    title: "Delete this ACL", path: "acls/delete", verb: "Delete ACL", isFinal: true, fields: [], body: () => ({ ...acl, operations: [operation] }),
    text: `${acl.principal} is no longer ${acl.permission === "DENY" ? "denied" : "allowed"} ${operation} on ${plain(acl.resource_type)} ${acl.resource_name} (${plain(acl.pattern_type)}) from host ${acl.host} by this ACL.`,
  }),
});

const PASSWORD_FIELDS = [{ name: "password", label: "Password", type: "password", isRequired: true }, { name: "again", label: "Repeat the password", type: "password", isRequired: true }];
function passwordBody({ user, password, again }) {
  if (password !== again) throw new Error("The passwords do not match.");
  return { user, password };
}

const users = page("users", {
  noun: "user", about: "Users with SCRAM passwords. Users in a node's configuration, such as admin, and those with a certificate or token are not listed.",
  line: "chronik user list", empty: "No SCRAM users yet.",
  create: (app) => button(app, "New user…", {
    title: "New user", path: "users", verb: "Create", text: "The user can authenticate with SCRAM-SHA-256 and SCRAM-SHA-512. Grant permissions with ACLs.",
    fields: [{ name: "user", label: "Name", isRequired: true }, ...PASSWORD_FIELDS], body: passwordBody,
  }),
  headers: [["User"], ["Mechanisms"], ["Permissions"]],
  cells: ({ user, credentials }) => [
    [user, "wrap name"], [credentials.map(({ mechanism, iterations }) => html`<span title="${count(iterations)} iterations">${mechanism}</span> `), "readers"],
    [html`<a href="#/acls?${new URLSearchParams({ find: `User:${user}` })}">ACLs</a>`],
  ],
  actions: (app, { user }) => html`${button(app, "Password…", {
    title: `Change the password of ${user}`, path: "users/password", verb: "Change", text: "Clients with the old password can no longer connect.",
    fields: PASSWORD_FIELDS, body: (values) => passwordBody({ ...values, user }),
  })} ${button(app, "Delete…", { ...deletion(`user ${user}`, user, "users/delete"), verb: "Delete user", body: ({ name }) => ({ user, name }) })}`,
});

const ENTITY_TYPES = { user: "User", client_id: "Client id", ip: "IP address" };
const QUOTAS = {
  producer_byte_rate: ["Produce", "10MB"], consumer_byte_rate: ["Consume", "20MB"], request_percentage: ["Request time", "50%"],
  controller_mutation_rate: ["Partition changes", "10/s"], connection_creation_rate: ["New connections", "20/s"],
};

/** The fields for the quotas. `isIp` tells from the form's values whether the entity is an IP address. */
const quotaFields = (isIp, texts = {}) => Object.entries(QUOTAS).map(([name, [label, example]]) => (
  { name, label, value: texts[name], hint: `not set; for example ${example}`, when: (values) => isIp(values) === (name === "connection_creation_rate") }));

/** Returns the quotas that differ from `texts`, with null for those that were cleared. */
const changedQuotas = (values, texts = {}) =>
  Object.fromEntries(Object.keys(QUOTAS).map((key) => [key, values[key]?.trim() || null]).filter(([key, text]) => text !== (texts[key] ?? null)));

const entityText = (entity) =>
  Object.entries(entity).map(([type, name]) => (name === null ? `the default ${ENTITY_TYPES[type]}` : `${ENTITY_TYPES[type]} ${name}`)).join(" and ");

const NEW_QUOTA = {
  title: "New quota", path: "quotas", verb: "Set", text: "Each broker enforces these rates separately.",
  fields: [
    { name: "types", label: "Applies to", type: "select", value: "user", options: [["user", "a user"], ["client_id", "a client id"], ["user client_id", "a user with a client id"], ["ip", "an IP address"]] },
    ...Object.entries(ENTITY_TYPES).flatMap(([name, label]) => [
      { name, label, isRequired: true, when: (values) => values.types.split(" ").includes(name) && !values[`default_${name}`] },
      { name: `default_${name}`, label: `Set the default for every ${name === "ip" ? label : label.toLowerCase()}`, type: "checkbox", when: ({ types }) => types.split(" ").includes(name) },
    ]),
    ...quotaFields(({ types }) => types === "ip"),
  ],
  body: (values) => ({
    entity: Object.fromEntries(values.types.split(" ").map((type) => [type, values[`default_${type}`] ? null : values[type].trim()])),
    values: changedQuotas(values),
  }),
};

const quotas = page("quotas", {
  noun: "quota", about: "Rate limits for users, client ids and IP addresses, per broker. The most specific quota applies.",
  line: "chronik quota list", empty: "No quotas yet, so no client is throttled.",
  create: (app) => button(app, "New quota…", NEW_QUOTA),
  headers: [["Applies to"], ...Object.values(QUOTAS).map(([label]) => [label, "n"])],
  cells: ({ entity, texts }) => [
    [Object.entries(ENTITY_TYPES).filter(([type]) => type in entity).map(([type, label]) => html`<div>${muted(label)} ${entity[type] ?? html`<span class="tag">default</span>`}</div>`), "wrap name"],
    ...Object.keys(QUOTAS).map((key) => [texts[key] ?? muted("–"), "n"]),
  ],
  actions: (app, { entity, texts }) => html`${button(app, "Change…", {
    title: `Quotas of ${entityText(entity)}`, path: "quotas", verb: "Set", text: "Leave a value empty to delete that quota.",
    fields: quotaFields(() => "ip" in entity, texts), body: (values) => ({ entity, values: changedQuotas(values, texts) }),
  })} ${button(app, "Delete…", {
    title: `Delete the quotas of ${entityText(entity)}`, path: "quotas", verb: "Delete quotas", isFinal: true, fields: [],
    text: "A less specific quota then applies, if there is one.", body: () => ({ entity, values: changedQuotas({}, texts) }),
  })}`,
});

export const ACCESS_PAGES = { acls: [acls], users: [users], quotas: [quotas] };
