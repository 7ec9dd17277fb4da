// The cluster-wide settings.

import { mayChangeSettings, meaningOf, settingActions } from "../actions/setting.js";
import { get } from "../lib/api.js";
import { el } from "../lib/dom.js";
import { filterBar, pagedList } from "../ui/list.js";
import { link, pageHeader, section, table, when } from "../ui/widgets.js";

async function load(_cursor, { search = "", state }) {
  const words = search.toLowerCase().split(/[\s_]+/);
  const matches = ({ key, meaning, is_set: isSet }, title) =>
    words.every((word) => `${title} ${key} ${meaning}`.toLowerCase().includes(word)) &&
    (!state || isSet === (state === "set"));
  const { items } = await get("/admin/config");
  const { items: groups } = await get("/admin/config-groups");
  const byKey = new Map(items.map((setting) => [setting.key, setting]));
  const found = groups.map((group) => ({
    ...group,
    settings: group.keys.map((key) => byKey.get(key)).filter((setting) => setting && matches(setting, group.title)),
  }));
  return { items: found.filter(({ settings }) => settings.length > 0) };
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

const groupSection = ({ title, explanation, settings }) =>
  section(title, [el("p.soft.lead", explanation), el("div.settings", settingTable(settings))]);

export const settingsView = () => [
  pageHeader("Settings", null, link("History of changes", "audit", { type: "cluster", object: "config" })),
  filterBar(
    { name: "search", label: "Name or meaning" },
    { name: "state", label: "Value", choices: ["set", "default"] },
  ),
  pagedList({
    seconds: 5,
    load,
    draw: (groups) => groups.map(groupSection),
    none: ["No cluster-wide setting matches. Those of one machine are in its ", el("code", "/etc/sf/config"), "."],
  }),
];
