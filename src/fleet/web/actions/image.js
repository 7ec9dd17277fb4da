// What the admin can do with images: add one by URL or by upload, and remove one.

import { Problem, idempotentPost, may } from "../lib/api.js";
import { el } from "../lib/dom.js";
import { transfer } from "../lib/files.js";
import { blankDiskFor, isCdrom } from "../lib/images.js";
import { go } from "../lib/route.js";
import { sha256 } from "../lib/sha256.js";
import { DIGEST, DISK, FILE, LONG_TEXT } from "../lib/types.js";
import { goWithWarnings, openAction } from "../ui/dialog.js";
import { dryRun } from "../ui/request.js";
import { transferStep } from "../ui/transfer.js";
import { button, notice } from "../ui/widgets.js";

const IMPORT_MS = 6 * 3_600_000; // The API answers when it has read the whole file.
const INSTALLER_MEMORY_MB = 2048; // A live system runs from memory.
const HEAD_BYTES = 65_536;
const NAME = { name: "name", label: "Name", required: true };
const OPTIONS = [
  { name: "arch", label: "Architecture", placeholder: "detected", suggest: ["amd64", "arm64"] },
  { name: "firmware", label: "Firmware", placeholder: "detected", suggest: ["bios", "uefi"] },
  { name: "min_disk_gb", label: "Minimum disk", type: DISK, placeholder: "the image's size" },
];
const FORMATS = "A disk in qcow2 or raw format, an ISO, or a Linux kernel.";
const INITRD_HINT = "Only for a kernel.";

/** An addition can end long after its dialog was closed, and must not take the user away from other work. */
const showAdded = (image, { signal }) => !signal.aborted && goWithWarnings(image, `images/${image.name}`);

function byUrl() {
  const send = idempotentPost(IMPORT_MS);
  return {
    title: "Add an image by URL",
    confirm: "Add",
    fields: [
      NAME,
      { name: "url", label: "URL", type: LONG_TEXT, required: true, hint: FORMATS },
      { name: "sha256", label: "SHA-256", type: DIGEST, hint: "If given, a file that differs is refused." },
      { name: "sha512", label: "SHA-512", type: DIGEST, hint: "If the publisher gives no SHA-256." },
      { name: "initrd_url", label: "Initramfs URL", type: LONG_TEXT, hint: INITRD_HINT },
      ...OPTIONS,
    ],
    preview: () => el("p", "The API downloads the image and keeps a copy. All namespaces can use it."),
    request: (body) => ["POST", "/images", body],
    async run(body, work) {
      work.report(
        el("progress", { "aria-label": "Download" }),
        el("small", "The API is downloading the image. It continues if you close this dialog."),
      );
      showAdded(await send("/images", body), work);
    },
  };
}

/** Return the digests that a refusal asks to upload. Any other error is thrown again. */
function missingFiles(error) {
  if (error instanceof Problem && error.document.not_uploaded) return error.document.not_uploaded;
  throw error;
}

/** What the API needs to tell what a file is. */
async function headOf(file) {
  const bytes = new Uint8Array(await file.slice(0, HEAD_BYTES).arrayBuffer());
  const text = Array.from(bytes, (byte) => String.fromCodePoint(byte)).join("");
  return { content: btoa(text), size_bytes: file.size };
}

function byUpload() {
  const send = idempotentPost(IMPORT_MS);
  // The fields have the names of their digests, so that the API's errors mark them.
  const fileFields = [
    { name: "sha256", label: "File", type: FILE, required: true, hint: FORMATS },
    { name: "initrd_sha256", label: "Initramfs", type: FILE, hint: INITRD_HINT },
  ];
  async function run(values, work) {
    const body = { ...values, file_name: values.sha256.name };
    const files = new Map();
    for (const { name } of fileFields.filter((field) => values[field.name])) {
      const file = values[name];
      body[name] = await sha256(file, transferStep(work, `Reading ${file.name}`, file.size));
      files.set(body[name], file);
    }
    // Asking first finds a taken name before the upload, and skips the files that the API has.
    try {
      return showAdded(await send("/images", body), work);
    } catch (error) {
      for (const digest of missingFiles(error)) {
        const file = files.get(digest);
        const step = transferStep(work, `Uploading ${file.name}`, file.size);
        await transfer("PUT", `/images/files/${digest}`, { file, ...step });
      }
    }
    showAdded(await send("/images", body), work);
  }
  return {
    title: "Upload an image",
    confirm: "Upload",
    fields: [NAME, ...fileFields, ...OPTIONS],
    async preview({ sha256: file, initrd_sha256: initrd, ...values }) {
      if (values.name && file) {
        const heads = { head: await headOf(file), initrd_head: initrd && (await headOf(initrd)) };
        await dryRun(["POST", "/images", { ...values, ...heads, file_name: file.name }]);
      }
      return el("p", "The API checks the rest of the file once it has arrived. All namespaces can use the image.");
    },
    run,
  };
}

export const addImageButtons = () =>
  may("POST /images") && [
    button("Upload", () => openAction(byUpload())),
    button("Add by URL", () => openAction(byUrl()), "primary"),
  ];

export function imageActions(image) {
  const { name } = image;
  const linked = isCdrom(image)
    ? { cdrom: name, disk_gb: blankDiskFor(image), memory_mb: INSTALLER_MEMORY_MB }
    : { image: name, disk_gb: image.min_disk_gb };
  const effect = isCdrom(image)
    ? "No guest can get this CD-ROM any more."
    : "No new instance can use this image. Its files stay while an instance needs them.";
  const removal = {
    title: `Remove ${name}`,
    confirm: "Remove",
    danger: true,
    preview: () => notice("warn", effect),
    compared: [{ name: "sha256", label: "SHA-256" }],
    request: () => ["DELETE", `/images/${name}`, { expected: { sha256: image.sha256 } }],
    done: (_, { signal }) => !signal.aborted && go("images"),
  };
  return [
    may("POST /instances") && button("Create instance", () => go("create", linked), "primary"),
    may("DELETE /images/{name}") && button("Remove", () => openAction(removal), "danger"),
  ];
}
