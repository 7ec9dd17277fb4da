"""Notes on a name that is valid, but probably not what the user wants. A failed look-up never fails the command."""

from contextlib import suppress
from typing import Final

from fleet.cli.printing.output import note
from fleet.cli.session import CliContext
from fleet.client import ClientError, Forbidden, NotFound
from fleet.client.routes import segment
from fleet.model.spelling import did_you_mean, nearest
from fleet.names import SYSTEM

OWN_INSTANCES_MAX: Final = 500


def note_unknown_node(cli: CliContext, node: str | None) -> None:
    """Explain an empty list. It is no error, because the history of a removed node can be listed too."""
    if not node:
        return
    try:
        if cli.namespace == SYSTEM:
            with suppress(Forbidden):  # an operator, or a key with a tag
                cli.api.get(f"/nodes/{segment(node)}")
                return
        # A tenant cannot look nodes up, and knows only those of its own instances.
        instances = cli.api.get_all("/instances", limit=OWN_INSTANCES_MAX)
        own = {instance["node"] for instance in instances if instance["node"]}
        if node not in own:
            note(f"none of your instances is on a node called {node}{did_you_mean(nearest(node, own))}")
    except NotFound as refusal:
        note(f"there is no node {node}{did_you_mean(refusal.problem.get('nearest', []))}")
    except ClientError:
        return


def namespace_suggestion(cli: CliContext, namespace: str) -> str:
    """For the routes of claims, which answer a missing namespace like a missing claim."""
    with suppress(ClientError):
        try:
            cli.api.namespaces.get(namespace)
        except NotFound as refusal:
            return did_you_mean(refusal.problem.get("nearest", []))
    return ""
