"""An existing fleet gets no snapshot policy unasked, but its guests without a backup become a condition.

So does what tenants have set below the cluster's policy. It stays in force until the admin decides.
"""

from typing import Final

from fleet.ledger.db.database import Database
from fleet.ledger.records.snapshots import snapshot_policies, unsaved_guests
from fleet.model.snapshots.snapshot_coverage import RECENT_DAYS
from fleet.model.snapshots.snapshot_policy import CLUSTER
from fleet.services.disk_snapshots import undecided

WEAKER_LISTED_MAX: Final = 100


def steps(db: Database) -> list[str]:
    found = []
    if snapshot_policies.get(db, CLUSTER) is None:
        found.append(
            "The cluster has no snapshot policy. To back up all guests every night, set up the snapshot store, and run "
            "`fleet snapshot policy set --every 24h --keep 7 --window 01:00-05:00`."
        )
    if count := unsaved_guests.oldest(db, 1).total:
        found.append(
            f"Guests that are older than a day and have no backup from the last {RECENT_DAYS} days: {count}. "
            "They raise the condition guests_unsaved. Give them snapshots, or take each out with "
            "`fleet instance update NAME --snapshot-policy off` as the admin, also if a tenant's guest has that "
            "value already."
        )
    if weaker := undecided.in_words(db, WEAKER_LISTED_MAX):
        found.append(f"{weaker} They stay in force, and coverage marks their guests. {undecided.NEXT_STEP}")
    return found
