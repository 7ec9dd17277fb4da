"""A domain's record can be newer than the ledger, if that was restored from a backup.

Outdated work is recognized by that newer revision, so the ledger must not overtake it before a worker has compared:

| change                                                  | the revision                                       |
|---------------------------------------------------------|----------------------------------------------------|
| a move; the success of a restore, fork or disk change   | becomes the present time                           |
| any other, while destructive work is queued             | grows by 1                                         |
| any other, while a restore leaves it unconfirmed        | likewise                                           |
| any other                                               | becomes the present time                           |
| work of `VOIDED_KINDS` ends without success             | grows by `VOIDING_STEP`, at most up to the present |

After the clock has stepped back behind a revision, that revision plus `PRESENT_STEP` stands in for the present.
"""

from collections.abc import Collection, Mapping
from dataclasses import replace
from typing import Any, Final

from fleet.model.domains.domain import DomainRecord
from fleet.model.input_errors import invalid
from fleet.model.instances.protection import Protector, protector_of
from fleet.model.instances.stored_request import StoredRequest, only_fields, without_fields
from fleet.model.instances.update import InstanceUpdate
from fleet.model.lifecycle import OperationKind
from fleet.model.networks.interface_update import ADDRESS_FIELDS, STORED_FIELDS, InterfaceUpdate
from fleet.model.request import parse_stored_request
from fleet.model.storage.disk_change import DISK_KINDS
from fleet.model.virtual_hardware import has_blank_disk

DESTRUCTIVE_KINDS: Final = frozenset(
    {
        OperationKind.DELETE,
        OperationKind.CLEAN,
        OperationKind.RESTORE,
        OperationKind.EVACUATE,
        OperationKind.FORK,
        *DISK_KINDS,
    }
)
"""These can remove or replace a disk of an existing domain, if only when they are undone."""

VOIDED_KINDS: Final = frozenset({OperationKind.RESTORE, OperationKind.REMOVE_DISK, OperationKind.DELETE})
"""After a failure or a cancel, the user relies on the data that these would destroy. A backup may hold them open."""

VOIDING_STEP: Final = 10_000  # microseconds: more than updates add meanwhile, and less than such work takes
PRESENT_STEP: Final = 10 * VOIDING_STEP  # more than updates and voided work add in a restored ledger
REVISION_MAX: Final = 2**62
_NOT_IN_REQUEST: Final = frozenset({"name", "protected", "reset_variables", "force", "dry_run", "expected"})
_UPDATED_FIELDS: Final = {*InstanceUpdate.model_fields, *STORED_FIELDS, "cdroms", "variables_reset"} - _NOT_IN_REQUEST
_CHARGED_DISK_FIELDS: Final = frozenset({"name", "pool", "size_gb"})


def is_later(record: DomainRecord, revision: int) -> bool:
    """A revision is a time of the database, so it also compares with the time of a request."""
    return record.revision is not None and record.revision > revision


def has_stronger_protection(record: DomainRecord, *, protected: bool, protected_by: Protector | None) -> bool:
    if not protected:
        return record.protected
    return record.protected_by == Protector.ADMIN and protected_by == Protector.OWNER


def request_with(stored: StoredRequest, record: DomainRecord) -> StoredRequest:
    """Return a stored request with the updates in the record. What is charged stays, for the comparison of domains.

    Raises InvalidRequest, because the record comes from a node.
    """
    if is_later(record, REVISION_MAX):
        raise invalid("revision", "is no time")
    # Each change of an instance's networks gives it `interfaces`.
    fields = _UPDATED_FIELDS if record.request.get("interfaces") else _UPDATED_FIELDS - ADDRESS_FIELDS
    request = without_fields(stored, fields)
    request |= only_fields(record.request, fields)
    request["name"] = record.name
    recorded_disks = record.request.get("data_disks") or []
    checked = parse_stored_request({**request, "data_disks": recorded_disks})
    request["tags"] = checked.tags  # even if empty, as after an update
    if stored.get("data_disks"):
        by_name = {disk["name"]: disk for disk in recorded_disks}
        request["data_disks"] = [_with_options(disk, by_name.get(disk["name"], disk)) for disk in stored["data_disks"]]
    return request


def with_later_updates(record: DomainRecord, present: DomainRecord, changed: Collection[str]) -> DomainRecord:
    """Keep the values that users have `changed` in the restored ledger. In doubt, the instance is protected."""
    if not changed:
        return record
    fields = {name.partition(".")[0] for name in changed}
    if not fields.isdisjoint(InterfaceUpdate.model_fields):
        fields |= STORED_FIELDS
    request = without_fields(record.request, fields)
    request |= only_fields(present.request, fields)
    if "virtual_hardware" in fields and (record.request.get("cdroms") or has_blank_disk(record.request)):
        request["virtual_hardware"] = {**request.get("virtual_hardware", {}), "drives": True}
    sources = [record] if fields.isdisjoint({"protected", "protected_by"}) else [record, present]
    protectors = [source.protected_by for source in sources if source.protected]
    return replace(
        record,
        name=present.name if "name" in fields else record.name,
        request=request,
        protected=bool(protectors),
        protected_by=protector_of(*protectors, protected=bool(protectors)),
        revision=(record.revision or 0) + 1,  # the domain lacks these values
    )


def _with_options(stored: Mapping[str, Any], recorded: Mapping[str, Any]) -> dict[str, Any]:
    charged = {name: value for name, value in stored.items() if name in _CHARGED_DISK_FIELDS}
    options = {name: value for name, value in recorded.items() if name not in _CHARGED_DISK_FIELDS}
    return charged | options
