// Forms for write operations. A button opens a dialog, and the result is then shown on the page.

import { escaped, html, nothing } from "./text.js";
import { enteredTimeToUtc, zone } from "./format.js";

/** The open form, and the result of the last submission. */
let open = null, done = null;
/** How long a preview waits for the next keystroke. */
const TYPING_MS = 300;

/** A button that opens a form. Hidden if the user may not make changes. */
export const button = (app, text, form) =>
  app.mayChange ? html`<button @click=${() => {
    [open, done] = [{ values: {}, ...form, verb: form.verb ?? text.replace("…", "") }, null];
    app.draw();
    document.querySelector("#form").showModal();
    edited(app, open);
  }}>${text}</button>` : nothing;

/** The result of the last change, shown until the user navigates away. */
export const outcome = () => (done ? html`<p class="panel notice good" role="status">${done.done}</p>
  ${done.warnings?.map((warning) => html`<p class="panel notice" role="alert">Warning: ${warning}.</p>`)}` : nothing);

export const resetForms = () => {
  done = null;
  document.querySelector("#form")?.close();
};

/** Returns the entered values, with each field's initial value as the default. */
const valuesOf = (form) => ({ ...Object.fromEntries(form.fields.map(({ name, value }) => [name, value])), ...form.values });

/** Returns the fields that are shown. A field with `when` depends on the other values. */
const fieldsOf = (form) => form.fields.filter(({ when }) => when?.(valuesOf(form)) ?? true);

/** Returns the values of the shown fields, converted for a request. */
function entered(form) {
  const values = {};
  for (const { name, type, isTime, options } of fieldsOf(form)) {
    values[name] = valuesOf(form)[name] ?? (type === "checkbox" ? false : null);
    if (type === "choices") values[name] = options(valuesOf(form)).map(([key]) => key).filter((key) => values[name]?.[key]);
    if (isTime) values[name] = enteredTimeToUtc(values[name] ?? "");
    if (type === "number" && typeof values[name] === "string") values[name] = values[name] === "" ? null : Number(values[name]);
  }
  // A name with control characters is typed as it is shown.
  if (form.confirmName && values.name === escaped(form.confirmName)) values.name = form.confirmName;
  return values;
}

/**
 * Discards the preview, which describes other values now. If it has a `path` for these values, it is fetched again.
 * Its `verb` is a button that does the same, or without a `path` posts them to `action`.
 * With `isRequired`, only a shown preview can be submitted.
 */
function edited(app, form) {
  if (!form.preview) return;
  clearTimeout(form.timer);
  const path = form.preview.path?.(entered(form));
  [form.previewed, form.error] = [path ? {} : null, null];
  if (path) form.timer = setTimeout(() => form === open && preview(app, form, path), TYPING_MS);
  app.draw();
}

/** Fetches a preview, and returns it unless that fails or the form has been edited since. */
async function preview(app, form, path, body) {
  const previewed = {};
  [form.previewed, form.error] = [previewed, null];
  app.draw();
  await app.request(path, body).then((result) => (previewed.result = result), (error) => (previewed.error = error.message));
  app.draw();
  return form.previewed === previewed ? previewed.result : undefined;
}

const check = (app, form) => preview(app, form, form.preview.action, form.body(entered(form)));

function previewArea({ preview: { draw, hint }, previewed }) {
  const waiting = previewed?.error ? nothing : html`<p class="muted">${previewed ? "Loading…" : hint}</p>`;
  return html`<div class="preview" aria-live="polite">${previewed?.result ? draw(previewed.result) : waiting}</div>`;
}

async function send(app) {
  const form = open;
  const values = entered(form);
  clearTimeout(form.timer);
  [form.isSending, form.error] = [true, null];
  app.draw();
  try {
    if (!form.preview?.allows || form.preview.allows(await check(app, form))) {
      done = await app.request(form.path, form.body ? form.body(values, form.previewed?.result) : values);
      document.querySelector("#form").close();
      form.then?.(values);
      app.refresh();
    }
  } catch (error) {
    [form.error, form.previewed] = [error.message, null];
  }
  form.isSending = false;
  app.draw();
}

const control = (app, form, field) => {
  if (field.draw) return field.draw(form);
  const change = (event) => {
    form.values[field.name] = field.type === "checkbox" ? event.target.checked : event.target.value;
    edited(app, form);
    app.draw();
  };
  const value = form.values[field.name] ?? field.value ?? "";
  if (field.type === "checkbox") return html`<label class="check"><input type="checkbox" .checked=${Boolean(value)} @change=${change}> ${field.label}</label>`;
  if (field.type === "select") {
    return html`<label>${field.label}<select @change=${change}>${field.options.map(([key, text]) => html`<option value=${key} ?selected=${key === value}>${text}</option>`)}</select></label>`;
  }
  if (field.type === "choices") {
    const toggle = (key) => (event) => change({ target: { value: { ...value, [key]: event.target.checked } } });
    return html`<fieldset><legend>${field.label}</legend>${field.options(valuesOf(form)).map(([key, text]) =>
      html`<label class="check"><input type="checkbox" .checked=${Boolean(value[key])} @change=${toggle(key)}> ${text}</label>`)}</fieldset>`;
  }
  return html`<label>${field.label}${field.isTime ? `, ${zone()}` : ""}${field.type === "textarea"
    ? html`<textarea rows=${field.rows ?? 6} spellcheck="false" ?required=${field.isRequired} placeholder=${field.hint ?? ""} .value=${value} @input=${change}></textarea>`
    : html`<input type=${field.type ?? "text"} autocomplete=${field.type === "password" ? "new-password" : "off"} spellcheck="false" ?required=${field.isRequired} placeholder=${field.hint ?? ""} .value=${String(value)} @input=${change}>`}</label>`;
};

/** The form dialog, rendered by the application shell. */
export const dialog = (app) => html`<dialog id="form" class=${open?.isWide ? "broad" : ""} aria-labelledby="form-title" @close=${() => {
  open = null;
  app.draw();
}}>${open ? html`<form @submit=${(event) => {
  event.preventDefault();
  send(app);
}}><h1 id="form-title">${open.title}</h1>${open.text ? html`<p class="sub">${open.text}</p>` : nothing}${open.note?.() ?? nothing}
    ${open.fields.map((field) => (fieldsOf(open).includes(field) ? control(app, open, field) : nothing))}
    ${open.preview && !open.error ? previewArea(open) : nothing}
    ${open.error ?? open.previewed?.error ? html`<p class="bad" role="alert">${open.error ?? open.previewed.error}</p>` : nothing}
    <p class="actions"><button type="submit" class=${open.confirmName || open.isFinal ? "final" : "main"} ?disabled=${open.isSending || (open.preview?.isRequired && !open.previewed?.result) || (open.confirmName && ![open.confirmName, escaped(open.confirmName)].includes(open.values.name))}>${open.isSending ? "…" : open.verb}</button>
      ${open.preview?.verb ? html`<button type="button" @click=${() => (open.preview.path ? edited : check)(app, open)}>${open.preview.verb}</button>` : nothing}
      <button type="button" @click=${() => document.querySelector("#form").close()}>Cancel</button></p></form>` : html`<h1 id="form-title">No form is open</h1>`}</dialog>`;

/** A form for a permanent deletion, which the user confirms by typing the name. */
export const deletion = (what, name, path, then, more = []) => ({
  title: `Delete ${what}`, path, then, confirmName: name, text: `This cannot be undone. Type ${name} to confirm.`, fields: [...more, { name: "name", label: "Name", isRequired: true }],
});
