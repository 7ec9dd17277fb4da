// The open tabs share one login. Its token stays in each tab's sessionStorage, so it goes when the last tab closes.
// localStorage has only a random id of the login: a tab that slept through a sign-out learns from it that its token
// no longer counts. A sandboxed frame has another origin, and so reaches neither the storages nor the channel.

const SESSION_KEY = "fleet.console";
const LOGIN_KEY = "fleet.login";
const channel = new BroadcastChannel(SESSION_KEY);

const isCurrent = (session) => Boolean(session) && session.login === localStorage.getItem(LOGIN_KEY);

export const keepSession = (session) => sessionStorage.setItem(SESSION_KEY, JSON.stringify(session));

/** Return this tab's session, and forget one whose login has ended. */
export function keptSession() {
  const session = JSON.parse(sessionStorage.getItem(SESSION_KEY));
  if (isCurrent(session)) return session;
  keepSession(null);
  return null;
}

/** Return the `login` of the new session. */
export function beginLogin() {
  const login = crypto.getRandomValues(new Uint32Array(4)).join("-");
  localStorage.setItem(LOGIN_KEY, login);
  return login;
}

export const endLogin = () => localStorage.removeItem(LOGIN_KEY);

/** `changed(session)` gets the session of another tab, or null while that is asked for. */
export function followOtherTabs({ changed, signedOut }) {
  function askUnlessCurrent() {
    if (keptSession()) return;
    if (localStorage.getItem(LOGIN_KEY) === null) return signedOut();
    changed(null);
    channel.postMessage({ asks: true });
  }
  channel.onmessage = ({ data }) => {
    const own = keptSession();
    if (data.asks && own) channel.postMessage({ session: own });
    if (!own && isCurrent(data.session)) changed(data.session);
  };
  addEventListener("storage", ({ key }) => [LOGIN_KEY, null].includes(key) && askUnlessCurrent());
  // A page that returns from the browser's history has missed the events.
  addEventListener("pageshow", ({ persisted }) => persisted && askUnlessCurrent());
  if (!keptSession()) channel.postMessage({ asks: true });
}
