"""Tells whether another node has written the copy of a TPM in a shared pool.

A node can keep the domain of a guest that has run elsewhere since: the source of a migration that lost its power at
the switch, or the old node after an evacuation that failed late. The ledger cannot know which state is the newer one.

So each node notes, beside its working state, the copy that it has found in the pool and the one that it is about to
write. Any other copy comes from a later run. A state that has just arrived, or whose root disk has just changed pools,
has no note about that pool, and is the newest.
"""

import hashlib
from dataclasses import dataclass

from fleet.hypervisor.libvirt.boot import saved_variables
from fleet.hypervisor.libvirt.boot.state_files import read_tpm_copy
from fleet.hypervisor.libvirt.boot.tpm_files import TpmFiles
from fleet.storage.guests import GuestStorage
from fleet.storage.pool import GuestVolumes


@dataclass(frozen=True, slots=True)
class SharedTpmCopy:
    storage: GuestStorage
    files: TpmFiles

    def has_note(self, uuid: str, root: GuestVolumes) -> bool:
        return bool(self._known_digests(uuid, root))

    def newer_state(self, uuid: str, root: GuestVolumes) -> bytes | None:
        """Return the pool's copy, if it outranks the working state."""
        known = self._known_digests(uuid, root)
        in_pool = saved_variables.tpm_in_pool(root) if known else None
        return None if in_pool is None or _digest(in_pool) in known else in_pool

    def announce(self, uuid: str, root: GuestVolumes, state: bytes) -> None:
        """Call this before the pool gets the state, so that a crash in between leaves a copy that the note has."""
        if not self.storage.pools.is_shared(root.pool):
            return
        if _digest(state) in self._known_digests(uuid, root) and read_tpm_copy(root.folder) == state:
            return
        in_pool = saved_variables.tpm_in_pool(root) or state
        self.files.write_note(uuid, f"{root.pool} {_digest(in_pool)} {_digest(state)}".encode())

    def _known_digests(self, uuid: str, root: GuestVolumes) -> list[str]:
        if not self.storage.pools.is_shared(root.pool):
            return []
        pool, *digests = self.files.read_note(uuid).decode().split(" ")
        return digests if pool == root.pool else []


def _digest(state: bytes) -> str:
    return hashlib.sha256(state).hexdigest()
