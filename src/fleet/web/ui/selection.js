// The rows of a live list that the user has ticked. They stay selected through updates, pages and filters.

import { el, patch } from "../lib/dom.js";
import { button } from "./widgets.js";

const SELECTED_MAX = 100;

export class RowSelection {
  #items = new Map(); // by uuid, each as it was last drawn
  #all = el("input", { type: "checkbox", onclick: () => this.#tickAll() });
  #count = el("small", { role: "status" });
  #buttons;
  #bar;
  #list;

  /** Each action has `label`, `open(selection)` and optionally the `kind` of its button. */
  constructor(actions) {
    const always = [{ label: "Clear", open: () => this.#clear(), kind: "plain" }];
    this.#buttons = [...always, ...actions].map(({ label, open, kind }) =>
      button(label, () => this.#items.size > 0 && open(this), kind),
    );
    const [clear, ...others] = this.#buttons;
    const all = el("label.row", this.#all, "Select all");
    this.#bar = el("div.row.selection", { hidden: true }, all, this.#count, clear, el("div.row.end", others));
  }

  get items() {
    return [...this.#items.values()];
  }

  /** Put the bar of actions above the live region that draws the checkboxes. */
  around(list) {
    this.#list = list;
    list.addEventListener("polled", () => this.#show());
    return el("div", this.#bar, list);
  }

  checkbox(item) {
    if (this.#items.has(item.uuid)) this.#items.set(item.uuid, item);
    const onclick = ({ target }) => {
      if (!target.checked) this.#items.delete(item.uuid);
      else if (this.#items.size < SELECTED_MAX) this.#items.set(item.uuid, item);
      this.#show();
    };
    return el("input.select", { type: "checkbox", value: item.uuid, "aria-label": item.name, onclick });
  }

  remove(uuid) {
    this.#items.delete(uuid);
    this.#show();
  }

  #boxes() {
    return [...this.#list.querySelectorAll("input.select")];
  }

  #tickAll() {
    const isWanted = this.#all.checked;
    for (const box of this.#boxes()) if (box.checked !== isWanted) box.click();
    this.#show();
  }

  #clear() {
    this.#items.clear();
    this.#show();
  }

  #show() {
    const boxes = this.#boxes();
    for (const box of boxes) box.checked = this.#items.has(box.value);
    const ticked = boxes.filter((box) => box.checked).length;
    const selected = this.#items.size;
    this.#all.checked = ticked > 0 && ticked === boxes.length;
    this.#all.indeterminate = ticked > 0 && ticked < boxes.length;
    const notes = [
      selected > 0 && `${selected} selected`,
      selected === SELECTED_MAX && "which is the limit",
      selected > ticked && `${selected - ticked} not in this list`,
    ];
    patch(this.#count, notes.filter(Boolean).join(", "));
    for (const one of this.#buttons) one.ariaDisabled = selected === 0;
    this.#bar.hidden = boxes.length === 0 && selected === 0;
  }
}
