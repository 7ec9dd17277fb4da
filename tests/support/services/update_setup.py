"""Updates of instances, written like the body of the request."""

from fleet.ledger.records import events
from fleet.ledger.records.events import EventFilter
from fleet.model.access.permissions import Permission
from fleet.model.instances.update import InstanceUpdate
from fleet.services.operations.changes.update import update_instance


def update(ctx, uuid, **body):
    return update_instance(ctx, uuid, None, InstanceUpdate.model_validate(body), permissions=set(Permission), by="ann")


def on(node):
    return {"placement": {"node": node}}


def rule(operator, role, **more):
    return {"resource": "virtual_machine", "operator": operator, "tags": {"role": role}, **more}


def history(db, uuid, message):
    """Return the payloads of an instance's events with this message."""
    found = events.search(db, EventFilter(object_type="instance", object_id=uuid, message=message), limit=100)
    return [event.payload for event in found.events]
