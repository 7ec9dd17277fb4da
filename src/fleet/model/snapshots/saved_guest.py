"""The settings of a guest, as its snapshot keeps them for `fleet instance recreate`.

They include the user data, so they are no part of `DiskSnapshot`, which lists load and nodes receive.
"""

from dataclasses import dataclass
from typing import Final

from fleet.model.domains.board import FIRST_BOARD_VERSION
from fleet.model.instances.protection import Protector
from fleet.model.instances.stored_request import StoredRequest
from fleet.model.request import InstanceRequest

_OF_ONE_CALL: Final = {"wait_for_capacity_seconds", "stopped", "make_room", "unique_name"}
_OF_THE_SNAPSHOT: Final = {"namespace", "snapshot", "image", "disk_gb", "pool", "data_disks"}
_NOT_HELD: Final = {"variables_reset"}  # the snapshot's variables must not be reset unasked
SAVED_FIELDS: Final = frozenset(InstanceRequest.model_fields.keys() - _OF_ONE_CALL - _OF_THE_SNAPSHOT - _NOT_HELD)
"""A new field of the request is saved unless it is listed above."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SavedGuest:
    """Manifests hold this, so every later release must be able to read it."""

    request: StoredRequest  # its `SAVED_FIELDS`, with the `identity` that its successor gets
    protected: bool = False
    protected_by: Protector | None = None  # stored(0.5.0): its snapshots name none
    lacks_user_data: bool = False  # it had some, which a rebuilt ledger had not got back yet
    had_tpm: bool = False  # the snapshot's variables are packed with its state, unless that was missing
    board_version: int = FIRST_BOARD_VERSION
