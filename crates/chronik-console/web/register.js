// The form that checks a schema and registers it.

import { failed, good, html, nothing, warned } from "./parts.js";
import { SCHEMA_TYPES } from "./bytes.js";

/** Renders the result of a check. */
const verdict = ({ is_compatible: isCompatible, has_versions: hasVersions, messages, warnings }) => html`
  <p>${!isCompatible ? failed("The schema is incompatible or invalid, and cannot be registered.")
    : good(hasVersions ? "The schema is compatible with the subject." : "The subject has no versions yet, so this schema would be its first.")}</p>
  ${messages.length + warnings.length ? html`<ul tabindex="0">${[...messages, ...warnings.map(warned)].map((text) => html`<li>${text}</li>`)}</ul>` : nothing}`;

/** The form for a subject. It starts from `latest`, a version of that subject, if there is one. */
export const registration = (subject = "", latest = {}, then = undefined) => ({
  title: "Register a schema", path: "schemas", verb: "Register", isWide: true, then,
  fields: [
    { name: "subject", label: "Subject", hint: "orders-value", value: subject, isRequired: true },
    { name: "type", label: "Type", type: "select", options: Object.entries(SCHEMA_TYPES), value: latest.format ?? "AVRO" },
    { name: "schema", label: "Schema", type: "textarea", rows: 10, value: latest.text ?? "", isRequired: true },
    { name: "references", label: "References, one per line", type: "textarea", rows: 2, hint: "NAME=SUBJECT or NAME=SUBJECT:VERSION",
      value: (latest.references ?? []).map((it) => `${it.name}=${it.subject}:${it.version}`).join("\n") },
    { name: "normalize", label: "Normalize", type: "checkbox" },
  ],
  body: (values) => ({ ...values, references: values.references.split("\n").filter((line) => line.trim()) }),
  preview: { verb: "Check", action: "schemas/check", draw: verdict, allows: (result) => result?.is_compatible, hint: "The schema is checked before it is registered." },
});
