// The section of an instance's page that offers its screen, and shows it once the user asks.

import { screenDialogs } from "../actions/screen.js";
import { get, may, session } from "../lib/api.js";
import { el } from "../lib/dom.js";
import { disconnection } from "../ui/disconnection.js";
import { Screen } from "../ui/screen.js";
import { button, section } from "../ui/widgets.js";

const withoutNovnc = (uuid) =>
  "this control host lacks noVNC. The admin gets it with the next roll-out, or installs the package `novnc`. " +
  `Until then, \`fleet instance screen ${uuid}\` serves the screen to a VNC viewer`;

/** It never connects by itself, because a guest has one screen, and the newest connection takes it. */
class GuestScreen extends HTMLElement {
  drawsItself = true;
  #screen = null;
  #listeners = null;

  connectedCallback() {
    this.#listeners = new AbortController();
    const { signal } = this.#listeners;
    // The API keeps a connection whose token has expired, but the next user of this tab may be another person.
    addEventListener("sessionchange", () => !session && this.#close("your session has ended"), { signal });
    addEventListener("pagehide", () => this.#close(), { signal });
    this.#showOffer();
  }

  disconnectedCallback() {
    this.#listeners.abort();
    this.#screen?.close();
    this.#screen = null;
  }

  #showOffer(reason, state) {
    const hint = el("p.soft", "Shows the guest's display, with keyboard and mouse. Another viewer is disconnected.");
    const open = button("Open screen", () => this.#open(), "primary");
    this.replaceChildren(el("div.row.connect", open, hint));
    if (reason) this.prepend(disconnection(this.uuid, `No screen: ${reason}`, state));
  }

  async #open() {
    let status, instance;
    try {
      [status, instance] = await Promise.all([get("/screen/status"), get(`/instances/${this.uuid}`)]);
    } catch (error) {
      return this.#showOffer(error.message);
    }
    if (this.#screen || !this.isConnected || !session) return;
    if (!status.installed) return this.#showOffer(withoutNovnc(this.uuid));
    this.#screen = new Screen(this.uuid, screenDialogs(instance), (reason, state) => this.#close(reason, state));
    const { element } = this.#screen;
    this.replaceChildren(element);
    element.focus({ preventScroll: true });
    element.scrollIntoView({ block: "nearest" });
  }

  #close(reason, state) {
    if (!this.#screen) return;
    const hadFocus = this.contains(document.activeElement);
    this.#screen.close();
    this.#screen = null;
    this.#showOffer(reason, state);
    // Not on the button: the Enter of a user who is still typing would take the screen back.
    if (hadFocus) this.focus({ preventScroll: true });
  }
}
customElements.define("guest-screen", GuestScreen);

/** The permissions list no WebSocket. The screen needs the same right as the console. */
export const screenSection = (uuid) =>
  may("GET /instances/{uuid}/console") &&
  section("Screen", Object.assign(el("guest-screen", { key: uuid, tabindex: -1 }), { uuid }));
