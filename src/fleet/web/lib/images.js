// The names of images by their use, for the choices of a form.

import { get } from "./api.js";

const CHOICES_MAX = 1000;
const INSTALLER_DISK_GB = 20; // Few ISOs are added with the size that their system needs.

export const blankDiskFor = (cdrom) => Math.max(INSTALLER_DISK_GB, cdrom.min_disk_gb);
export const isCdrom = (image) => image.format === "iso";

async function names(isWanted) {
  const { items } = await get("/images", { limit: CHOICES_MAX });
  return items.filter(isWanted).map((image) => image.name);
}

export const cdromNames = () => names(isCdrom);
export const bootImageNames = () => names((image) => !isCdrom(image));
