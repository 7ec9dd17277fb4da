// Changing and resetting a cluster-wide setting.

import { may, request } from "../lib/api.js";
import { el, withCode } from "../lib/dom.js";
import { sentence } from "../lib/format.js";
import { LONG_TEXT } from "../lib/types.js";
import { openAction } from "../ui/dialog.js";
import { button, warningsOf } from "../ui/widgets.js";

export const meaningOf = ({ meaning }) =>
  withCode(sentence(meaning.replace(/^[a-z](?![A-Z])/, (c) => c.toUpperCase())));

const effect = (old, value) =>
  el("p", "It changes from ", el("code", old), " to ", el("code", value), " for the whole cluster, without a restart.");

function change(setting) {
  const { key, value, accepted } = setting;
  const hint = [accepted && `Accepted: ${accepted}. `, `The default is ${setting.default}.`];
  openAction({
    title: `Change ${key}`,
    intro: meaningOf(setting),
    confirm: "Save",
    // The API's refusal names the key as the field.
    fields: [{ name: key, label: "Value", type: LONG_TEXT, value, required: true, hint }],
    preview: ({ [key]: typed }) => typed && typed !== value && effect(value, typed),
    async run(body) {
      const answer = await request("PUT", `/admin/config/${key}`, { value: body[key] ?? "" });
      return answer.warnings?.length ? el("div.stack", el("p", "It is saved."), warningsOf(answer)) : null;
    },
  })
    .querySelector("input")
    .select();
}

function reset(setting) {
  const { key, value } = setting;
  openAction({
    title: `Reset ${key}`,
    intro: meaningOf(setting),
    confirm: "Reset",
    preview: () =>
      value === setting.default
        ? el("p", "It keeps its value, and follows the default.")
        : effect(value, setting.default),
    run: () => request("DELETE", `/admin/config/${key}`),
  });
}

export const mayChangeSettings = () => may("PUT /admin/config/{key}");

export function settingActions(setting) {
  const offer = (verb, open) =>
    Object.assign(
      button(verb, () => open(setting), "plain"),
      { ariaLabel: `${verb} ${setting.key}` },
    );
  return el("div.row", offer("Change", change), setting.is_set && offer("Reset", reset));
}
