// The field for the time that a guest gets to shut down.

import { TIME } from "../lib/types.js";

export const shutdownField = (options) => ({
  name: "shutdown_seconds",
  label: "Shutdown timeout",
  type: TIME,
  hint: "After this time, a stop or reboot fails, and the guest runs on. At most 1h.",
  ...options,
});
