// The fields for discs, firmware and tablet, in a create and in an update.

import { discNames } from "../lib/images.js";
import { CHOICE, FLAG, YES_OR_NO } from "../lib/types.js";

const CHANGEABLE = ["tablet", "drives"];
const TABLET_HINT = "The pointer on the screen then follows exactly.";

const choice = (spec) => ({ type: YES_OR_NO, placeholder: "automatic", suggest: ["yes", "no"], ...spec });

export const discField = (spec) => ({ type: CHOICE, placeholder: "none", suggest: discNames, ...spec });

export const virtualHardwareFields = () => [
  discField({ name: "cdroms[1]", label: "Second disc", hint: "Such as drivers." }),
  {
    name: "virtual_hardware.firmware",
    label: "Firmware",
    type: CHOICE,
    placeholder: "the image's or disc's",
    suggest: ["bios", "uefi"],
  },
  choice({ name: "virtual_hardware.tablet", label: "Tablet", hint: `${TABLET_HINT} Automatic: with a blank disk.` }),
  choice({
    name: "virtual_hardware.seed",
    label: "Cloud-init seed",
    hint: "It carries SSH keys and user data. Automatic: except with a blank disk.",
  }),
];

/** The form has a field for each drive, and the API takes a list in which an empty drive is "". */
export function withDiscList({ cdroms, ...body }) {
  if (!cdroms) return body;
  const { 0: first = "", 1: second } = cdroms;
  return { ...body, cdroms: second ? [first, second] : [first] };
}

/** compat(0.4.0): its API has no `virtual_hardware`. */
export const changeableHardwareFields = ({ virtual_hardware: hardware, external, origin }) =>
  hardware && !external && origin !== "adopted"
    ? [
        { name: "virtual_hardware.tablet", label: "Tablet", type: FLAG, value: hardware.tablet, hint: TABLET_HINT },
        { name: "virtual_hardware.drives", label: "Drives for discs", type: FLAG, value: hardware.drives },
      ]
    : [];

/** A form leaves out a flag that is off, and the API keeps what is not named. */
export function changedHardware(instance, { virtual_hardware: typed = {} }) {
  if (!changeableHardwareFields(instance).length) return undefined;
  const changed = CHANGEABLE.filter((name) => instance.virtual_hardware[name] !== Boolean(typed[name]));
  return changed.length ? Object.fromEntries(changed.map((name) => [name, Boolean(typed[name])])) : undefined;
}
