"""A plan that would delete a protected instance fails. The API would refuse only the delete, during the apply.

| the plan                           | what `PlanResourceChange` gets                                          |
|------------------------------------|-------------------------------------------------------------------------|
| destroys, or lacks the block       | the state and no configuration, thanks to the capability `plan_destroy` |
| replaces for an argument           | the state and the configuration                                         |
| `-replace`, `replace_triggered_by` | an ordinary update, and then a create with that update's private data   |
| replaces a tainted instance        | only a create, so nothing but the name leads to the instance            |

The API is asked each time, because the state is stale under `-refresh=false`.
"""

from contextlib import suppress

from fleet.client import Forbidden, NotFound
from fleet.terraform.attributes import State, is_known
from fleet.terraform.connection import Connection
from fleet.terraform.problems import Problem, program


def require_unprotected(connection: Connection, state: State, action: str, *hints: str) -> None:
    """`state` needs `id`, `name` and `protected`. `action` ends the message, as in `destroy it`."""
    is_protected = state["protected"]
    if connection.is_open:
        with suppress(NotFound):  # it is gone, or hidden from this key, which a read reports
            instance = connection.client.instances.get(state["id"])
            is_protected = instance.protected and instance.state != "deleted"
    if is_protected:
        raise Problem(
            f"instance {state['name']} is protected, and this plan would {action}",
            "To go ahead, first apply protected = false with no other change, or run:",
            f"  fleet instance update {state['id']} --unprotect",
            *hints,
        )


def require_liftable(connection: Connection, state: State) -> None:
    """Check a plan that sets `protected` to false."""
    if not connection.is_open:
        return
    try:
        with suppress(NotFound):
            connection.client.instances.update(state["id"], protected=False, dry_run=True)
    except Forbidden as refusal:
        raise Problem(refusal.message, "To change its other arguments, set protected = true.") from None


def require_no_protected_namesake(connection: Connection, config: State) -> None:
    """Check a create. If no tainted instance is behind it, the apply would fail for the name."""
    if not connection.is_open or not is_known([config["name"], config["namespace"]]):
        return
    client = connection.client
    try:
        namesakes = client.instances.list(name=config["name"], namespace=config["namespace"] or client.namespace)
    except NotFound:  # the apply may yet create the namespace
        return
    for instance in namesakes:
        if instance.protected:
            raise Problem(
                f"instance {instance.name} is protected, and this plan would create another of that name",
                f"If it is tainted, keep it with: {program()} untaint ADDRESS",
                f"To have it replaced: fleet instance update {instance.uuid} --unprotect",
                f"If it is not in the state: {program()} import ADDRESS {instance.uuid}",
                "If this plan renames it, apply that first.",
            )
