// The progress of a file that the browser itself reads, sends or receives.

import { el } from "../lib/dom.js";
import { fileSize } from "../lib/format.js";

/** Return the options of `transfer` and `sha256` that show one step in the dialog of an action. */
export const transferStep = ({ signal, report }, label, totalBytes) => ({
  signal,
  onProgress: (bytes) =>
    report(
      el("p", `${label}: ${fileSize(bytes)} of ${fileSize(totalBytes)}`),
      el("progress", { max: totalBytes, value: bytes, "aria-label": label }),
      el("small", "It stops if you close this dialog."),
    ),
});
