// Parts of the page that poll the API for as long as they are in the document.

import { Problem, session } from "./api.js";
import { el, patch, withCode } from "./dom.js";
import { sentence } from "./format.js";

const PAUSE_MS_MAX = 30_000;

class LiveRegion extends HTMLElement {
  drawsItself = true;
  outage = "";
  #epoch = 0; // Only the newest poll may draw and schedule the next.

  connectedCallback() {
    this.poll();
  }

  async poll() {
    const epoch = ++this.#epoch;
    if (!this.isConnected || !session || document.hidden) return;
    const began = performance.now();
    const result = await this.load().catch((error) => error);
    if (epoch !== this.#epoch || !session) return;

    const failed = result instanceof Error;
    if (failed && !(result instanceof Problem)) reportError(result);
    this.outage = failed && result.isOutage ? sentence(result.message) : "";
    this.classList.toggle("stale", Boolean(this.outage));
    if (!this.outage) {
      patch(this, failed ? el("p.empty", { role: "status" }, withCode(sentence(result.message))) : result);
      this.removeAttribute("aria-busy");
    }
    this.dispatchEvent(new Event("polled", { bubbles: true }));

    // The slower the service answers, the less often the page asks.
    const backoff = Math.min(4 * (performance.now() - began), PAUSE_MS_MAX);
    const seconds = failed ? Math.min(this.seconds, 3) : this.seconds;
    setTimeout(() => epoch === this.#epoch && this.poll(), Math.max(1000 * seconds, backoff));
  }
}
customElements.define("live-region", LiveRegion);

/** Show what the async function `load` returns, and repeat. Inside another region, a new `key` replaces `load`. */
export const live = (load, { seconds = 2, key } = {}) =>
  Object.assign(el("live-region", { key, "aria-busy": "true" }), { load, seconds });

const regions = () => [...document.querySelectorAll("live-region")];
export const refresh = () => regions().forEach((region) => region.poll());
export const outage = () => regions().find((region) => region.outage)?.outage ?? "";
