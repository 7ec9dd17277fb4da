// The page that sends a person to the identity provider, and to which the provider sends the person back.
// Its fragment may have `terminal` (the challenge of `fleet login`), `switch`, and `view` (where to go afterwards).

import { post, session, signInWithGrant } from "../lib/api.js";
import { el } from "../lib/dom.js";
import { sentence } from "../lib/format.js";
import { secretBox } from "../ui/secret.js";
import { button } from "../ui/widgets.js";

// Only this tab has the flow, so a link with someone else's code signs nobody in.
const FLOW_KEY = "fleet.sign-in";

function show(title, ...content) {
  const main = document.querySelector("main");
  const icon = el("img", { src: "/icon.svg", alt: "", width: 28, height: 28 });
  main.replaceChildren(el("h1.row", icon, title), ...content);
}

function showProblem(error, request) {
  show(
    "You are not signed in",
    el("p.bad", { role: "alert" }, sentence(error.message)),
    button("Try again", () => attempt(begin, request), "primary"),
    el("a", { href: "/" }, "Use a key"),
  );
}

const attempt = (step, request) => step(request).catch((error) => showProblem(error, request));

async function begin({ terminal, view }) {
  show("Signing in…");
  const { authorization_url, flow } = await post("/auth/sign-in/begin", { terminal_challenge: terminal });
  sessionStorage.setItem(FLOW_KEY, JSON.stringify({ flow, terminal, view }));
  location.replace(authorization_url);
}

async function finish({ flow, view, answer }) {
  show("Signing in…");
  if (!flow) throw new Error("this sign-in was not begun in this browser tab");
  // Anyone can write a link, so only the form of an error code is shown.
  const error = answer.error?.match(/^\w{1,40}$/) ?? "unknown error";
  if (!answer.code) throw new Error(`the provider has refused the sign-in (${error})`);
  const { person, secret, terminal_code } = await post("/auth/sign-in/finish", {
    flow,
    state: answer.state ?? "",
    code: answer.code,
  });
  if (secret) return choose({ secret, view });
  show(
    "Your code",
    el("p", "Enter it in the terminal in which you ran ", el("code", "fleet login"), "."),
    secretBox(terminal_code.match(/.{4}/g).join("-")),
    el("p.bad", `Give it to nobody. Whoever has sent you this link could then act as ${person}.`),
  );
}

async function choose({ secret, view }) {
  const { person, grants } = await post("/auth/session", { secret });
  async function enter(grant) {
    await signInWithGrant({ secret, person, grant: grant.id, hasChoice: grants.length > 1 });
    location.replace(`/#${view ?? ""}`);
  }
  if (grants.length === 1) return enter(grants[0]);
  const label = ({ namespace, role, tag }) => `${namespace}: ${role}${tag ? ` of ${tag}` : ""}`;
  const choice = (grant) => button(label(grant), () => attempt(() => enter(grant), { view }));
  show("Choose a namespace", el("p.soft", `You are signed in as ${person}.`), ...grants.map(choice));
}

function confirmTerminal(request) {
  show(
    "Sign in a terminal",
    el("p", "Continue only if you have just run ", el("code", "fleet login"), " yourself, and it has shown this link."),
    button("Continue", () => attempt(begin, request), "primary"),
  );
}

function start() {
  const answer = Object.fromEntries(new URLSearchParams(location.search));
  const request = Object.fromEntries(new URLSearchParams(location.hash.slice(1)));
  if (location.search) {
    const begun = JSON.parse(sessionStorage.getItem(FLOW_KEY));
    sessionStorage.removeItem(FLOW_KEY);
    history.replaceState(null, "", location.pathname); // The code must not stay in the history.
    return attempt(finish, { ...begun, answer });
  }
  if (request.terminal) return confirmTerminal(request);
  if ("switch" in request && session?.secret) return attempt(choose, { secret: session.secret });
  return attempt(begin, request);
}

addEventListener("hashchange", start);
start();
