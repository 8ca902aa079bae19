// The login form for secured clusters. The URL is unchanged, so a link still opens its page after the login.

import { html, nothing } from "./text.js";

let error = null, isSending = false, isLeaving = false;
/** The allowed difference between the expected and the observed end of a session. */
const EXPIRY_TOLERANCE_MS = 5000;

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

/** The URL that begins single sign-on. Its cookie must be set under the host name to which the provider returns. */
function signOnUrl(consoleUrl) {
  const { protocol, hostname } = new URL(consoleUrl);
  const isHere = protocol === location.protocol && hostname === location.hostname;
  return isHere ? `api/v1/oidc/login?${new URLSearchParams({ page: location.hash })}` : consoleUrl + location.hash;
}

/**
 * Repeats single sign-on once if this tab's session has expired, and returns whether the browser is leaving the page.
 * A session that ends early, or a logout in any tab, leads to the login page instead.
 */
export function repeatSignOn({ sso_url: consoleUrl, expires_in_ms: remainingMs }) {
  try {
    const previous = JSON.parse(sessionStorage.getItem("session")), logout = localStorage.getItem("logout");
    if (remainingMs === undefined) sessionStorage.removeItem("session");
    else sessionStorage.setItem("session", JSON.stringify({ endsAt: Date.now() + remainingMs, logout }));
    if (consoleUrl && !isLeaving && previous?.logout === logout && previous.endsAt - EXPIRY_TOLERANCE_MS < Date.now()) {
      isLeaving = true;
      location.replace(signOnUrl(consoleUrl));
    }
  } catch {
    // Without storage, a loop could not be detected.
  }
  return isLeaving;
}

function markLogout() {
  try {
    localStorage.setItem("logout", Math.random());
  } catch {
    // Without storage, no login is repeated.
  }
}

async function logOut(app) {
  isLeaving = true;
  markLogout();
  await app.request("logout", {}).catch(() => {});
  // A tab may have seen the session again in the meantime.
  markLogout();
  location.reload();
}

/** The button for single sign-on, and the form or, if this connection does not accept passwords, instructions. */
export const login = (app, { obstacle, sso_url: consoleUrl, is_admin_only: isAdminOnly }) => html`<div class="panel login"><h1>Log in</h1>
  ${consoleUrl ? html`<p><button class="main" autofocus @click=${() => location.assign(signOnUrl(consoleUrl))}>Use single sign-on</button></p><h2>With a password</h2>` : nothing}
  ${obstacle ? html`<p role="alert">${obstacle}</p>` : html`<p class="sub">${isAdminOnly ? "Only the built-in administrator may use a password."
    : "Log in as a user of this cluster. The user's ACLs determine what you can see."}</p>
    <form method="post" @submit=${(event) => {
      event.preventDefault();
      if (!isSending) send(app, event.target);
    }}>
      <label>User<input name="user" autocomplete="username" autocapitalize="none" spellcheck="false" required autofocus></label>
      <label>Password<input name="password" type="password" autocomplete="current-password" required></label>
      ${error ? html`<p class="bad" role="alert">${error}</p>` : nothing}
      <button type="submit" class=${consoleUrl ? "" : "main"}>Log in</button></form>
    <p class="command">The initial user is <code>admin</code>. To print its password, run <code>chronik-server client-properties</code> on a node.</p>`}</div>`;

/** The logged-in user, the groups and the logout button. */
export const account = (app, { user, groups }) => (user ? html`<span class="user">${user}</span>
  ${groups?.length ? html`<span class="user-groups" title="Groups: ${groups.join(", ")}">${groups.join(", ")}</span>` : nothing}
  <button @click=${() => logOut(app)}>Log out</button>` : nothing);
