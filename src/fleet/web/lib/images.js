// The names of images by their use, for the choices of a form.

import { get } from "./api.js";

const CHOICES_MAX = 1000;
const INSTALLER_DISK_GB = 20; // Few ISOs are added with the size that their system needs.

export const blankDiskFor = (disc) => Math.max(INSTALLER_DISK_GB, disc.min_disk_gb);
export const isDisc = (image) => image.format === "iso";

async function names(isWanted) {
  const { items } = await get("/images", { limit: CHOICES_MAX });
  return items.filter(isWanted).map((image) => image.name);
}

export const discNames = () => names(isDisc);
export const bootImageNames = () => names((image) => !isDisc(image));
