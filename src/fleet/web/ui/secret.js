// A secret that the API shows only once.

import { el } from "../lib/dom.js";
import { button } from "./widgets.js";

async function copy(element) {
  try {
    await navigator.clipboard.writeText(element.textContent);
    return true;
  } catch {
    // A page without HTTPS has no `navigator.clipboard`.
    getSelection().selectAllChildren(element);
    return document.execCommand("copy");
  }
}

export function secretBox(secret) {
  const text = el("code.copy", secret);
  const outcome = el("small", { role: "status" });
  const onclick = async () => {
    outcome.textContent = (await copy(text)) ? "Copied." : "The browser does not allow it. Copy the selected text.";
  };
  return el("div.card.stack.secret", text, el("div.row", button("Copy", onclick, "primary"), outcome));
}
