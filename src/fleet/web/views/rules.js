// The constraints of instances that do not hold now.

import { get } from "../lib/api.js";
import { el } from "../lib/dom.js";
import { pagedList } from "../ui/list.js";
import { instanceLink, nodeLink, pageHeader, table } from "../ui/widgets.js";

function inWords(rule) {
  const group = rule.any_of ?? rule.all_of;
  if (group) return `(${group.map(inWords).join(rule.any_of ? " or " : " and ")})`;
  const tags = Object.entries(rule.tags).map(([key, value]) => `${key}=${value}`);
  return `${rule.resource} ${rule.operator} ${tags.join(", ")}${rule.within ? ` within ${rule.within}` : ""}`;
}

export const rulesView = () => [
  pageHeader("Broken rules"),
  pagedList({
    seconds: 10,
    load: (cursor) => get("/rules/check", { cursor, limit: 100 }),
    draw: (items) =>
      table(items, (item) => `${item.instance} ${item.constraint}`, {
        Instance: (item) => [instanceLink(item.instance, item.name), el("small", item.namespace)],
        Node: (item) => nodeLink(item.node),
        Constraint: ({ constraint, rule, awaits_wave: awaitsWave }) => [
          constraint,
          rule && el("small", inWords(rule)),
          awaitsWave && el("small", "until the maintenance has finished its wave"),
        ],
        Neighbours: (item) => item.neighbours.map(({ uuid, name }) => el("span.chip", instanceLink(uuid, name))),
      }),
    none: "All constraints hold.",
  }),
];
