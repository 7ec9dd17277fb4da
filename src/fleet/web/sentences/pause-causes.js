// Why a guest is paused, in words. A test keeps them equal to those of model/power/pause_causes.py.

const PAUSE_CAUSES = {
  user: "somebody has paused it on its node",
  io_error: "its node cannot write its disk, which is usually full",
  suspended: "it has suspended itself to memory",
  panicked: "its kernel has panicked",
  shutting_down: "it has powered off, but its process does not end",
};

export const pauseCause = (reason) => PAUSE_CAUSES[reason] ?? `libvirt gives the reason ${reason}`;
