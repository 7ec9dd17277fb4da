// Inserts and ejects the discs of an instance, and starts it from a disc.

import { may, post, request } from "../lib/api.js";
import { el } from "../lib/dom.js";
import { openAction } from "../ui/dialog.js";
import { followOperation } from "../ui/operation.js";
import { notice, warningsOf } from "../ui/widgets.js";
import { actionButton } from "./offer.js";
import { discField } from "./virtual-hardware.js";

const ROUTE = "/instances/{uuid}/cdroms/{drive}";
const IN_USE = "A guest that still uses the disc gets read errors.";

const follow = (answer, kind) => el("div.stack", warningsOf(answer), followOperation(answer, { kind }));

const insert = ({ uuid, name, node, state, virtual_hardware: hardware }, { drive, disc }) => ({
  title: `Insert a disc into drive ${drive} of ${name}`,
  confirm: "Insert",
  fields: [discField({ name: "image", label: "Disc", placeholder: "Choose…", required: true })],
  preview: () => [
    el("p", `The node ${node} fetches the disc, unless it has a copy.`),
    !hardware.drives && el("p", "The guest has no drives yet. It gets them, with the disc, at its next start."),
    disc && state !== "stopped" && notice("warn", `This ejects ${disc}. ${IN_USE}`),
  ],
  run: async (body) => follow(await request("PUT", `/instances/${uuid}/cdroms/${drive}`, body), "the insertion"),
});

const eject = ({ uuid, name, state }, { drive, disc }) => ({
  title: `Eject ${disc} from ${name}`,
  confirm: "Eject",
  preview: () => el("p", `Drive ${drive} will be empty.`, state !== "stopped" && ` ${IN_USE}`),
  run: async () => follow(await request("DELETE", `/instances/${uuid}/cdroms/${drive}`), "the ejection"),
});

const startFromDisc = ({ uuid, name, cdroms: [disc] }) => ({
  title: `Start ${name} from its disc`,
  confirm: "Start",
  preview: () => el("p", `The guest boots from ${disc} this once. Later starts try its disk first.`),
  run: async () => follow(await post(`/instances/${uuid}/start`, { boot: "cdrom" }), "the start"),
});

/** `slot` has the drive's number, and the name of its disc, if any. */
export function driveActions(instance, slot) {
  const offer = (text, dialog) =>
    actionButton(instance, "change_disc", text, () => openAction(dialog(instance, slot)), "plain");
  return [
    may(`PUT ${ROUTE}`) && offer(slot.disc ? "Change disc" : "Insert disc", insert),
    may(`DELETE ${ROUTE}`) && slot.disc && offer("Eject", eject),
  ];
}

export const startFromDiscButton = (instance) =>
  instance.state === "stopped" &&
  instance.cdroms[0] &&
  may("POST /instances/{uuid}/start") &&
  actionButton(instance, "start", "Start from disc", () => openAction(startFromDisc(instance)));
