"""The tenants' snapshot settings that are weaker than the cluster's policy, and await the admin's decision."""

from typing import Final

from fleet.ledger.db.database import Database
from fleet.ledger.records import instances
from fleet.ledger.records.snapshots import snapshot_exceptions, snapshot_policies
from fleet.model.snapshots.snapshot_coverage import PolicyException
from fleet.model.snapshots.snapshot_minimum import GuestChoices
from fleet.model.snapshots.snapshot_policy import CLUSTER
from fleet.names import qualified

NEXT_STEP: Final = (
    "`fleet snapshot exception accept --namespace NAME` keeps a namespace's, and "
    "`fleet snapshot exception end --namespace NAME` replaces them with the cluster's policy. "
    "Both also take `--instance`."
)


def in_words(db: Database, listed_max: int) -> str | None:
    """Return a sentence that lists them, or None if there are none."""
    cluster = snapshot_policies.get(db, CLUSTER)
    if cluster is None:
        return None
    policies = [policy for policy in snapshot_policies.of_tenants(db) if policy.exception is PolicyException.UNDECIDED]
    guests = [guest for guest in snapshot_exceptions.guests(db) if not guest.is_accepted]
    listed = [f"the policy of namespace {policy.scope} ({policy.in_words})" for policy in policies[:listed_max]]
    for guest in guests[: listed_max - len(listed)]:
        instance = instances.get(db, guest.uuid)
        minimum = snapshot_policies.minimum_for(db, guest.namespace)
        if instance is None or minimum is None:
            continue
        choices = GuestChoices.of(instance.request, has_root=instance.disk_gb > 0)
        if shortfall := minimum.lowering(GuestChoices(), choices):
            listed.append(f"the setting of {qualified(guest.namespace, guest.name)} that {shortfall}")
    if not listed:
        return None
    if more := len(policies) + len(guests) - len(listed):
        listed.append(f"and {more} more")
    return f"These are weaker than the cluster's snapshot policy ({cluster.in_words}): {'; '.join(listed)}."
