"""Resumes the guests that a full storage pool has paused, once it has room again.

This needs the control plane, because only the ledger knows that the guest has not been given to another node.
"""

from collections.abc import Callable
from typing import Final

from fleet.hypervisor.contract import Hypervisor
from fleet.model.guest import Guest
from fleet.services.base.calls import ControlPlane
from fleet.services.operations.node import guests

# A quota or a thin volume can refuse writes although the file system shows room. Each new pause causes a report.
RETRY_SECONDS: Final = 30.0


class FullPoolWatch:
    def __init__(self, control: ControlPlane, driver: Hypervisor, monotonic: Callable[[], float]) -> None:
        self._control = control
        self._driver = driver
        self._monotonic = monotonic
        self._tried_at: dict[str, float] = {}  # by uuid

    def try_resume(self, guest: Guest) -> None:
        now = self._monotonic()
        self._tried_at = {uuid: at for uuid, at in self._tried_at.items() if now - at < RETRY_SECONDS}
        if guest.uuid in self._tried_at:
            return
        self._tried_at[guest.uuid] = now
        if not self._driver.has_room_again(guest.uuid):
            return
        if self._control.call(guests.may_resume, guest.node_id, guest.uuid, guest.updated_at_us):
            self._driver.resume_after_full_pool(guest.uuid)
