// The login form for secured clusters. The URL is unchanged, so a link still opens its page after the login.

import { html, nothing } from "./text.js";

let error = null, isSending = false;

async function send(app, form) {
  [error, isSending] = [null, true];
  app.draw();
  try {
    await app.request("login", Object.fromEntries(new FormData(form)));
    if (!(await app.fetchSession())) throw new Error("The browser did not store the session cookie. Allow cookies for this site.");
  } catch (problem) {
    error = problem.message;
    form.elements.password.value = "";
    form.elements.password.focus();
  }
  isSending = false;
  app.draw();
}

/** The login form, or instructions if this connection does not accept passwords. */
export const login = (app, { obstacle }) => html`<div class="panel login"><h1>Log in</h1>
  ${obstacle ? html`<p role="alert">${obstacle}</p>` : html`<p class="sub">Log in as a user of this cluster. The user's ACLs determine what you can see.</p>
    <form method="post" @submit=${(event) => {
      event.preventDefault();
      if (!isSending) send(app, event.target);
    }}>
      <label>User<input name="user" autocomplete="username" autocapitalize="none" spellcheck="false" required autofocus></label>
      <label>Password<input name="password" type="password" autocomplete="current-password" required></label>
      ${error ? html`<p class="bad" role="alert">${error}</p>` : nothing}
      <button type="submit" class="main">Log in</button></form>
    <p class="command">The initial user is <code>admin</code>. To print its password, run <code>chronik-server client-properties</code> on a node.</p>`}</div>`;

/** The logged-in user and the logout button. */
export const account = (app, { user }) => (user ? html`<span class="user">${user}</span>
  <button @click=${() => app.request("logout", {}).catch(() => {}).then(() => location.reload())}>Log out</button>` : nothing);
