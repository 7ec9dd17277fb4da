"""A guest's clock stands still while the guest sleeps or is paused."""

import time
from contextlib import suppress
from typing import Any

from fleet.hypervisor.libvirt.guest.addresses import AGENT_SECONDS


def set_clock(lib: Any, domain: Any) -> None:
    """Only a guest agent can do this. The guest controls it, so no answer is an error."""
    with suppress(lib.libvirtError, UnicodeError, SystemError):  # the last two: an answer that is not UTF-8
        domain.agentSetResponseTimeout(AGENT_SECONDS)  # by default, an agent may take for ever
        seconds, nanoseconds = divmod(time.time_ns(), 10**9)
        domain.setTime({"seconds": seconds, "nseconds": nanoseconds})
