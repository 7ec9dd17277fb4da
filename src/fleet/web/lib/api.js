// The session and its calls to the public API.

import { sentence } from "./format.js";
import { beginLogin, endLogin, followOtherTabs, keepSession, keptSession } from "./shared-login.js";

const TIMEOUT_MS = { read: 15_000, write: 60_000 };
const OUTAGE_CODES = [undefined, "database_unavailable", "overloaded"];
const RENEWAL_POLL_MS = 60_000;
const SESSION_TOKEN_PATH = "/auth/session/token";
const PUBLIC_PATH = /^\/auth\/(sign-in|session)/; // Their 401 is not about the token.
const RELEASE = document.querySelector("meta[name=release]").content;
const RELOAD = `This page belongs to fleet ${RELEASE}, but the service now runs another release. Reload the page.`;

/** The request to reload the page, if the last answer came from another release; else "". */
export let reloadRequest = "";

/**
 * The token, the answer of `GET /auth/permissions` and the placement's `stages`, or null. Each change fires
 * "sessionchange" on the window. A person's also has `person`, and the `secret` and `grant` that renew the token.
 */
export let session = keptSession();

/** A problem document. `status` is 0 if no answer arrived. */
export class Problem extends Error {
  constructor(status, document) {
    super(document.detail || document.title || `The service answered with HTTP ${status}.`);
    Object.assign(this, { status, document });
  }

  get isOutage() {
    return this.status === 0 || (this.status >= 500 && OUTAGE_CODES.includes(this.document.code));
  }
}

function setSession(value, reason = "") {
  session = value;
  keepSession(value);
  dispatchEvent(new CustomEvent("sessionchange", { detail: reason }));
}

function leave() {
  setSession(null);
  dispatchEvent(new Event("signout"));
}

followOtherTabs({ changed: setSession, signedOut: leave });

/** The request is sent even if the tab closes. */
async function endAtService({ token }) {
  const response = await fetch("/auth/logout", { method: "POST", headers: bearer(token), keepalive: true });
  if (!response.ok && response.status !== 401) throw new Error(`HTTP ${response.status}`);
}

/** Sign out in all tabs, and end the token. Each tab fires "signout" on its window. */
export function signOut() {
  const ended = session;
  endLogin();
  leave();
  if (!ended) return;
  const warning = "The service has not confirmed the sign-out. A copy of your token may work for up to an hour.";
  endAtService(ended).catch(() => session || setSession(null, warning));
}

async function askForToken(path, body) {
  const { token, release, expires_in } = await post(path, body);
  // An older API refuses the session's token, so after a rollback the page ends up here before it changes anything.
  if (release !== RELEASE) throw new Error(RELOAD);
  return { token, renewAt: Date.now() + (expires_in * 1000) / 2 };
}

async function beginSession(access) {
  const read = (path) => request("GET", path, undefined, bearer(access.token));
  const [permissions, { stages }] = await Promise.all([read("/auth/permissions"), read("/placements/stages")]);
  const replaced = session;
  setSession({ ...permissions, ...access, stages, login: beginLogin() });
  if (replaced && replaced.secret !== access.secret) endAtService(replaced).catch(() => {}); // It expires anyway.
}

export const signIn = async (namespace, key) => beginSession(await askForToken("/auth", { namespace, key }));

export async function signInWithGrant(access) {
  const { secret, grant } = access;
  await beginSession({ ...access, ...(await askForToken(SESSION_TOKEN_PATH, { secret, grant })) });
}

let renewal = null;

/** Replace a person's token without a "sessionchange", so that dialogs stay open. An outage rejects. */
function renewToken() {
  const renewed = session;
  async function renew() {
    try {
      const fresh = await askForToken(SESSION_TOKEN_PATH, { secret: renewed.secret, grant: renewed.grant });
      if (session === renewed) keepSession(Object.assign(session, fresh));
    } catch (error) {
      if (error.isOutage || [429, 503].includes(error.status)) throw error;
      if (session === renewed) setSession(null, sentence(error.message));
    } finally {
      renewal = null;
    }
  }
  return (renewal ??= renew());
}

// Ahead of time, because a console and an upload do not repeat their request.
setInterval(() => session?.secret && Date.now() > session.renewAt && renewToken().catch(() => {}), RENEWAL_POLL_MS);

/** Whether the user may call a route, such as "POST /nodes/{name}/drain". */
export const may = (route) => Boolean(session?.routes.includes(route));

const bearer = (token) => token && { Authorization: `Bearer ${token}` };

/** Takes the arguments of `send`. After a person's token was refused, it renews that and tries once more. */
export async function request(method, path, ...options) {
  const { token, login } = session ?? {};
  try {
    return await send(method, path, ...options);
  } catch (error) {
    if (error.status !== 401 || !session?.secret || session.login !== login || PUBLIC_PATH.test(path)) throw error;
    if (session.token === token) await renewToken();
    if (session?.login !== login) throw error;
    return send(method, path, ...options);
  }
}

async function send(
  method,
  path,
  body,
  headers = {},
  timeoutMs = TIMEOUT_MS[method === "GET" ? "read" : "write"],
  signal = new AbortController().signal,
) {
  const token = session?.token;
  let response, document;
  try {
    response = await fetch(path, {
      method,
      headers: { ...(body && { "Content-Type": "application/json" }), ...bearer(token), ...headers },
      body: JSON.stringify(body),
      cache: "no-store",
      signal: AbortSignal.any([signal, AbortSignal.timeout(timeoutMs)]),
    });
    const release = response.headers.get("Fleet-Release"); // A proxy's error page has none.
    if (release) reloadRequest = release === RELEASE ? "" : RELOAD;
    if (response.status === 204) return null;
    document = response.ok ? await response.json() : await response.json().catch(() => ({}));
  } catch {
    signal.throwIfAborted();
    throw new Problem(0, { detail: "The service does not respond." });
  }
  if (response.ok) return document;
  throw refusal(response.status, document, PUBLIC_PATH.test(path) ? null : token);
}

/** Return the error for an answer, and renew or end the session if its token no longer works. */
export function refusal(status, document, token) {
  if (status === 401 && token && token === session?.token) {
    if (session.secret) renewToken().catch(() => {}); // The next request reports an outage.
    else setSession(null, "Your session has expired, or your access has ended.");
  }
  return new Problem(status, document);
}

/** Encode a query string. Empty values are left out, and an array repeats its name. */
export function queryString(query) {
  const pairs = Object.entries(query).flatMap(([name, values]) => [values].flat().map((value) => [name, value]));
  const text = String(new URLSearchParams(pairs.filter(([, value]) => value)));
  return text && `?${text}`;
}

export const get = (path, query = {}) => request("GET", path + queryString(query));
export const nullIfMissing = (error) => (error.status === 404 ? null : Promise.reject(error));
export const post = (path, body) => request("POST", path, body);

/** Return a `post` whose repetition after a lost answer has the same Idempotency-Key, and so no second effect. */
export function idempotentPost(timeoutMs) {
  let unanswered = null;
  return async (path, body) => {
    const text = JSON.stringify([path, body]);
    // crypto.randomUUID() needs HTTPS.
    const key = unanswered?.text === text ? unanswered.key : crypto.getRandomValues(new Uint32Array(4)).join("-");
    unanswered = null;
    try {
      return await request("POST", path, body, { "Idempotency-Key": key }, timeoutMs);
    } catch (error) {
      if (error.isOutage || error.document.code === "conflict") unanswered = { text, key };
      throw error;
    }
  };
}
