// The cluster-wide settings.

import { mayChangeSettings, meaningOf, settingActions } from "../actions/setting.js";
import { get } from "../lib/api.js";
import { el } from "../lib/dom.js";
import { filterBar, pagedList } from "../ui/list.js";
import { link, pageHeader, table, when } from "../ui/widgets.js";

async function load(_cursor, { search = "", state }) {
  const words = search.toLowerCase().split(/[\s_]+/);
  const matches = ({ key, meaning }) => words.every((word) => `${key} ${meaning}`.toLowerCase().includes(word));
  const { items } = await get("/admin/config");
  return { items: items.filter((setting) => matches(setting) && (!state || setting.is_set === (state === "set"))) };
}

const value = ({ value: text, is_set: isSet, updated_at: at, updated_by: by }) => [
  isSet ? el("b", text) : text,
  at && el("small", isSet ? "set " : "reset ", when(at), by && ` by ${by}`),
];

const settingTable = (settings) =>
  table(settings, (setting) => setting.key, {
    Setting: (setting) => [el("b", setting.key), el("small", meaningOf(setting))],
    Value: value,
    Default: (setting) => el("span.soft", setting.default),
    Action: mayChangeSettings() && settingActions,
  });

export const settingsView = () => [
  pageHeader("Settings", null, link("History of changes", "audit", { type: "cluster", object: "config" })),
  filterBar(
    { name: "search", label: "Name or meaning" },
    { name: "state", label: "Value", choices: ["set", "default"] },
  ),
  pagedList({
    seconds: 5,
    load,
    draw: settingTable,
    none: ["No cluster-wide setting matches. Those of one machine are in its ", el("code", "/etc/sf/config"), "."],
  }),
];
