// The images that instances can boot, and one image.

import { addImageButtons, imageActions } from "../actions/image.js";
import { get, may } from "../lib/api.js";
import { el } from "../lib/dom.js";
import { amount, fileSize } from "../lib/format.js";
import { live } from "../lib/live.js";
import { pagedList } from "../ui/list.js";
import { badge, copyable, facts, link, notice, pageHeader, section, table, when } from "../ui/widgets.js";

const FILE_TITLES = { kernel: "Kernel", iso: "ISO image" };

const copyBadge = (image) => !image.has_copy && badge("no copy", "warn");
const minimumDisk = (image) => image.min_disk_gb > 0 && amount(image.min_disk_gb, "disk_gb");

const COLUMNS = {
  Name: (image) => el("div.row", link(image.name, `images/${image.name}`), copyBadge(image)),
  Format: (image) => image.format,
  Arch: (image) => image.arch,
  Firmware: (image) => image.firmware,
  Size: (image) => fileSize(image.size_bytes + (image.initrd_size_bytes ?? 0)),
  "Min. disk": minimumDisk,
  Added: (image) => when(image.created_at),
};

export const imagesView = () => [
  pageHeader("Images", null, addImageButtons()),
  pagedList({
    seconds: 5,
    load: (cursor) => get("/images", { limit: 25, cursor }),
    draw: (images) => table(images, (image) => image.name, COLUMNS),
    none: may("POST /images") ? "No images yet." : "No images yet. The admin can add them.",
  }),
];

const details = (image) =>
  facts({
    Format: image.format,
    Architecture: image.arch,
    Firmware: image.firmware,
    "Minimum disk": minimumDisk(image),
    "Copy on the API": image.has_copy ? "yes" : "no",
    Added: when(image.created_at),
  });

const fileCard = (bytes, digest, url) =>
  el("div.card", facts({ Size: fileSize(bytes), "SHA-256": copyable(digest), URL: copyable(url) }));

function missingCopyNotice({ url }) {
  const effect = url ? "A node that lacks it depends on the URL." : "A node that lacks it cannot get it.";
  return notice("warn", `This control host has no copy of the image. ${effect}`);
}

export const imageView = (name) =>
  live(
    async () => {
      const image = await get(`/images/${name}`);
      return [
        pageHeader(image.name, copyBadge(image), imageActions(image)),
        !image.has_copy && missingCopyNotice(image),
        section("Details", el("div.card", details(image))),
        section(FILE_TITLES[image.format] ?? "Disk", fileCard(image.size_bytes, image.sha256, image.url)),
        image.initrd_sha256 &&
          section("Initramfs", fileCard(image.initrd_size_bytes, image.initrd_sha256, image.initrd_url)),
      ];
    },
    { seconds: 5 },
  );
