// Asks for a password or a token, and then shows the page that the user wanted.

import { field, input, submits } from "../dialog.js";
import { find, html, render } from "../html.js";
import { api, send } from "../page.js";
import { failure } from "../view.js";

/** @param {import("../page.js").Page} page */
export function show(page) {
  document.title = "Log in · Duramen";
  const logIn = submits(async ({ user, password }, form) => {
    try {
      await send("POST", api(["session"]), user ? { user, password } : { token: password });
      if (location.hash === "#/login") history.replaceState(null, "", "#/");
      dispatchEvent(new Event("sessionchange"));
    } catch (error) {
      render(find(form, ".outcome"), failure(error));
    }
  });
  page.add(html`<form class="card stack login" @submit=${logIn}>
    <h1 class="row"><img src="icon.svg" alt="" width="24" height="24">Log in to Duramen</h1>
    ${field("User", input("user"), "Leave this empty to use an API key or a token.")}
    ${field("Password, API key or token", html`<input type="password" name="password" required autocomplete="current-password">`)}
    <div class="outcome"></div>
    <button class="primary">Log in</button></form>`);
  const user = find(page.root, "[name=user]");
  user.setAttribute("autocomplete", "username");
  user.focus();
}
