// Forms for write operations. A button opens a dialog, and the result is then shown on the page.

import { html, nothing } from "./vendor/lit-html.js";
import { enteredTimeToUtc, zone } from "./format.js";

/** The open form, and the result of the last submission. */
let open = null, done = null;

/** A button that opens a form. Hidden if the user may not make changes. */
export const button = (app, text, form) =>
  app.mayChange ? html`<button @click=${() => {
    [open, done] = [{ values: {}, ...form, verb: form.verb ?? text.replace("…", "") }, null];
    app.draw();
    document.querySelector("#form").showModal();
  }}>${text}</button>` : nothing;

/** The result of the last change, shown until the user navigates away. */
export const outcome = () => (done ? html`<p class="panel notice good" role="status">${done}</p>` : nothing);

export const resetForms = () => {
  done = null;
  document.querySelector("#form")?.close();
};

async function send(app) {
  const form = open;
  const values = { ...form.values };
  for (const { name, type, value, isTime } of form.fields) {
    values[name] ??= value ?? (type === "checkbox" ? false : null);
    if (isTime) values[name] = enteredTimeToUtc(values[name] ?? "");
    if (type === "number" && typeof values[name] === "string") values[name] = values[name] === "" ? null : Number(values[name]);
  }
  [form.isSending, form.error] = [true, null];
  app.draw();
  try {
    const response = await app.request(form.path, form.body ? form.body(values) : values);
    done = response.done;
    document.querySelector("#form").close();
    form.then?.(values);
    app.refresh();
  } catch (error) {
    form.error = error.message;
  }
  form.isSending = false;
  app.draw();
}

const control = (app, form, field) => {
  const change = (event) => {
    form.values[field.name] = field.type === "checkbox" ? event.target.checked : event.target.value;
    app.draw();
  };
  const value = form.values[field.name] ?? field.value ?? "";
  if (field.type === "checkbox") return html`<label class="check"><input type="checkbox" .checked=${Boolean(value)} @change=${change}> ${field.label}</label>`;
  return html`<label>${field.label}${field.isTime ? `, ${zone()}` : ""}${field.type === "textarea"
    ? html`<textarea rows="6" spellcheck="false" .value=${value} @input=${change}></textarea>`
    : html`<input type=${field.type ?? "text"} autocomplete="off" spellcheck="false" ?required=${field.isRequired} placeholder=${field.hint ?? ""} .value=${String(value)} @input=${change}>`}</label>`;
};

/** The form dialog, rendered by the application shell. */
export const dialog = (app) => html`<dialog id="form" aria-labelledby="form-title" @close=${() => {
  open = null;
  app.draw();
}}>${open ? html`<form @submit=${(event) => {
  event.preventDefault();
  send(app);
}}><h1 id="form-title">${open.title}</h1>${open.text ? html`<p class="sub">${open.text}</p>` : nothing}
    ${open.fields.map((field) => control(app, open, field))}
    ${open.error ? html`<p class="bad" role="alert">${open.error}</p>` : nothing}
    <p class="actions"><button type="submit" class=${open.confirmName ? "final" : "main"} ?disabled=${open.isSending || (open.confirmName && open.values.name !== open.confirmName)}>${open.isSending ? "…" : open.verb}</button>
      <button type="button" @click=${() => document.querySelector("#form").close()}>Cancel</button></p></form>` : html`<h1 id="form-title">No form is open</h1>`}</dialog>`;

/** A form for a permanent deletion, which the user confirms by typing the name. */
export const deletion = (what, name, path, then, more = []) => ({
  title: `Delete ${what}`, path, then, confirmName: name, text: `This cannot be undone. Type ${name} to confirm.`, fields: [...more, { name: "name", label: "Name", isRequired: true }],
});
