"""Why an operation waits for its disk. The command line imports this module, so it must stay light."""

from enum import StrEnum
from typing import Final

# How the `error` of such an operation begins. Only `wait_cause` may read this wording.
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


def wait_cause(waits_for: str | None, error: str | None) -> str | None:
    """Return the `DiskWait` of an operation or a move, if any.

    compat(0.4.0): only its error names the cause of a wait for a survey, of a withdrawn move, and in the API's moves.
    """
    if waits_for is not None or not error:
        return waits_for
    return next((cause for cause, wording in WAIT_WORDING.items() if error.startswith(wording)), None)
