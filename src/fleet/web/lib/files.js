// Uploads and downloads of large files. Unlike fetch, XMLHttpRequest reports the progress of both.

import { Problem, refusal, session } from "./api.js";

const STALL_MS = 120_000;
const SAVE_MS = 60_000;

/** Return the answer as a Blob, which the browser keeps on disk if it is large. */
export async function transfer(method, path, { file, signal, onProgress }) {
  signal.throwIfAborted();
  const { token } = session;
  const call = new XMLHttpRequest();
  call.open(method, path);
  call.responseType = "blob";
  call.setRequestHeader("Authorization", `Bearer ${token}`);
  call.setRequestHeader("Cache-Control", "no-store");
  if (file) call.setRequestHeader("Content-Type", "application/octet-stream");

  const abort = () => call.abort();
  let watchdog = setTimeout(abort, STALL_MS);
  (file ? call.upload : call).onprogress = ({ loaded }) => {
    clearTimeout(watchdog);
    watchdog = setTimeout(abort, STALL_MS);
    onProgress(loaded);
  };
  signal.addEventListener("abort", abort);
  await new Promise((resolve) => {
    call.onloadend = resolve;
    call.send(file);
  });
  clearTimeout(watchdog);

  signal.throwIfAborted();
  if (!call.response) throw new Problem(0, { detail: "The transfer broke off." });
  if (call.status === 200) return call.response;
  const document = await new Response(call.response).json().catch(() => ({}));
  throw refusal(call.status, document, token);
}

/** Put a Blob into the browser's downloads. */
export function save(blob, name) {
  const link = document.createElement("a");
  link.href = URL.createObjectURL(blob);
  link.download = name;
  link.click();
  setTimeout(() => URL.revokeObjectURL(link.href), SAVE_MS);
}
