"""What a snapshot saves of its instance, besides the disks."""

from fleet.ledger.db.database import Database
from fleet.ledger.records.instances import InstanceView
from fleet.ledger.records.snapshots import saved_guests
from fleet.model.access.reach import Reach
from fleet.model.domains.board import board_version_of
from fleet.model.domains.present_virtual_hardware import as_booted
from fleet.model.errors import FleetError
from fleet.model.instances.identity import Identity, cloud_init_id
from fleet.model.instances.stored_request import only_fields
from fleet.model.networks.interfaces import DERIVED_MACS_VERSION, seed_version_of
from fleet.model.snapshots.saved_guest import SAVED_FIELDS, SavedGuest
from fleet.names import qualified
from fleet.services.disk_snapshots import catalogue


def of(instance: InstanceView) -> SavedGuest:
    """The sizes are those of its next start, because a recreated guest boots."""
    request = only_fields(as_booted(instance.request, instance.guest), SAVED_FIELDS)
    request["name"] = instance.name
    request["cpus"] = instance.sizes.target.cpus
    request["memory_mb"] = instance.sizes.target.memory_mb
    if request.get("virtual_hardware", {}).get("drives"):
        request["cdroms"] = list(instance.cdroms)  # also if empty, to tell that from unknown
    request["identity"] = _identity_of(instance).model_dump(exclude_defaults=True)
    lacks_user_data = instance.lost_user_data_sha256 is not None
    return SavedGuest(
        request=request,
        protected=instance.protected,
        protected_by=instance.protected_by,
        lacks_user_data=lacks_user_data,
        had_tpm="had_tpm" in instance.guest,
        board_version=board_version_of(instance.guest),
    )


def copy_warnings(db: Database, namespace: str, reference: str) -> tuple[str, ...]:
    """Tell a plain create from this snapshot what it leaves behind."""
    try:
        snapshot = catalogue.find(db, reference, Reach(namespace))
    except FleetError:  # it has just been deleted
        return ()
    if not saved_guests.exists(db, snapshot.uuid):
        return ()
    copy = f"this is a copy of {snapshot.instance_name}, without its settings, addresses and snapshot schedule"
    command = f"fleet instance recreate --snapshot {qualified(namespace, snapshot.name)}"
    return (f"{copy}; `{command}` brings a deleted guest back with them",)


def _identity_of(instance: InstanceView) -> Identity:
    inherited = instance.request.get("identity", {})
    macs = inherited.get("macs", {})
    if not inherited and seed_version_of(instance.guest) < DERIVED_MACS_VERSION:
        # stored(0.1.0): the MAC addresses of its guests do not follow from the request.
        macs = {str(slot): mac for slot, mac in enumerate(instance.guest.get("macs", ()))}
    return Identity(
        uuid=inherited.get("uuid", instance.uuid),
        cloud_init_id=cloud_init_id(instance.uuid, instance.request),
        host_name=instance.guest.get("host_name") or inherited.get("host_name") or instance.name,
        macs=macs,
    )
