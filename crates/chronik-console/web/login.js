// The log-in, where the cluster has one. The address stays, so that a link leads to its page afterwards.

import { html, nothing } from "./vendor/lit-html.js";

let error = null, isSending = false;

async function send(app, form) {
  [error, isSending] = [null, true];
  app.draw();
  try {
    await app.ask("login", Object.fromEntries(new FormData(form)));
    if (!(await app.askSession())) throw new Error("The browser did not keep the log-in. Allow cookies for this page.");
  } catch (problem) {
    error = problem.message;
    form.elements.password.value = "";
    form.elements.password.focus();
  }
  isSending = false;
  app.draw();
}

/** The form; or, where no password is taken over this connection, what to do. */
export const login = (app, { obstacle }) => html`<div class="panel login"><h1>Log in</h1>
  ${obstacle ? html`<p role="alert">${obstacle}</p>` : html`<p class="sub">With a user of this cluster. You see what that user may see.</p>
    <form method="post" @submit=${(event) => {
      event.preventDefault();
      if (!isSending) send(app, event.target);
    }}>
      <label>User<input name="user" autocomplete="username" autocapitalize="none" spellcheck="false" required autofocus></label>
      <label>Password<input name="password" type="password" autocomplete="current-password" required></label>
      ${error ? html`<p class="bad" role="alert">${error}</p>` : nothing}
      <button type="submit" class="main">Log in</button></form>
    <p class="command">The first user is <code>admin</code>. On a node, <code>chronik-server client-properties</code> prints the password.</p>`}</div>`;

/** Who has logged in, and the way out. */
export const account = (app, { user }) => (user ? html`<span class="user">${user}</span>
  <button @click=${() => app.ask("logout", {}).catch(() => {}).then(() => location.reload())}>Log out</button>` : nothing);
