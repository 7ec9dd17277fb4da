"""Why an operation waits for its disk."""

from enum import StrEnum
from typing import Final

# How the `error` of such an operation begins. Code decides by its `waits_for`, never by this wording.
WAITS_FOR_LOCK: Final = "waits for the lock on its disk"
WAITS_FOR_STORAGE: Final = "waits for its node's storage"
WAITS_FOR_SURVEY: Final = "waits because the ledger was restored"


class DiskWait(StrEnum):
    """Why an operation cannot use its guest's disk yet."""

    LOCK = "lock"
    STORAGE = "storage"
    SURVEY = "survey"  # after a restore of the ledger, another node may have the guest


WAIT_WORDING: Final = {
    DiskWait.LOCK: WAITS_FOR_LOCK,
    DiskWait.STORAGE: WAITS_FOR_STORAGE,
    DiskWait.SURVEY: WAITS_FOR_SURVEY,
}
