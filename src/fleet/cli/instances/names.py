"""What an instance or a snapshot on the command line stands for.

| reference        | means                                                                                 |
|------------------|---------------------------------------------------------------------------------------|
| a uuid           | that object                                                                           |
| a short id       | likewise, unless it is a name (`model/base/short_ids.py`)                             |
| `NAMESPACE/NAME` | the object of that name in that namespace                                             |
| a bare name      | the caller's own object; else, for the admin, another namespace's, which is announced |

The API decides what a bare name means. A command goes on with the uuid, because the name may pass to another object.
"""

from collections.abc import Mapping
from typing import Any
from uuid import UUID

from fleet.cli.outcome import CliRefusal, Misused
from fleet.cli.printing.output import note
from fleet.cli.printing.question import agrees, has_terminal
from fleet.cli.printing.refusal_text import describe_refusal
from fleet.cli.session import CliContext
from fleet.client.routes import segment
from fleet.model.scheduling.labels import is_label
from fleet.names import SYSTEM


def split(reference: str, namespace: str | None = None) -> tuple[str | None, str]:
    """Return the namespace and the name. `namespace` is the command's `--namespace`."""
    if "/" not in reference:
        return namespace, reference
    owner, _, name = reference.partition("/")
    if not (is_label(owner) and is_label(name)):
        raise Misused(f"{reference!r} is neither a uuid nor a name", "write NAME or NAMESPACE/NAME")
    if namespace not in {None, owner}:
        raise Misused(f"{reference} contradicts --namespace {namespace}")
    return owner, name


def resolve_instance(cli: CliContext, reference: str, *, question: str | None = None) -> str:
    """Return what to send to the API. A command that destroys data gives a `question`, such as "Delete it?"."""
    namespace, name = split(reference)
    if not is_label(name):
        raise Misused(f"{reference!r} is neither a uuid nor a name", "`fleet instance list` shows them")
    if namespace is not None:
        instance = cli.api.instances.find(name, namespace=namespace)
        if instance is None:
            problem = {"code": "not_found", "missing": "instance", "detail": f"no such instance: {reference}"}
            deleted = cli.api.get_all("/instances", limit=1, name=name, namespace=namespace, state="deleted")
            if deleted:
                problem["deleted_uuid"] = deleted[0]["uuid"]
                raise describe_refusal(problem, f"/instances/{segment(reference)}", None)
            raise CliRefusal(problem, hints=[f"List them: fleet instance list --namespace {namespace}"])
        return instance.uuid
    if cli.namespace != SYSTEM or is_uuid(name):
        return name
    found = cli.api.get(f"/instances/{name}")
    if found["name"] == name:
        announce_foreign(cli, "instance", found, question)
    return str(found["uuid"])


def instance_path(cli: CliContext, reference: str, *, question: str | None = None) -> str:
    return f"/instances/{resolve_instance(cli, reference, question=question)}"


def find_snapshot(cli: CliContext, reference: str, namespace: str | None, *, question: str | None = None) -> Any:
    namespace, name = split(reference, namespace)
    found = cli.api.get(f"/snapshots/{segment(name)}", namespace=namespace)
    if namespace is None and found["name"] == name:
        announce_foreign(cli, "snapshot", found, question)
    return found


def resolve_source(cli: CliContext, reference: str) -> str:
    """For a snapshot that an instance is to get. The API looks a bare name up in the namespace of that instance."""
    return str(find_snapshot(cli, reference, None)["uuid"]) if "/" in reference else reference


def name_as_typed(cli: CliContext, namespace: str, name: str) -> str:
    """Return how the caller writes this name. It saves a narrow table the column of namespaces."""
    return name if namespace == cli.namespace else f"{namespace}/{name}"


def announce_foreign(cli: CliContext, kind: str, found: Mapping[str, Any], question: str | None) -> None:
    if found["namespace"] == cli.namespace:
        return
    full_name = f"{found['namespace']}/{found['name']}"
    note(f"{found['name']} means {full_name}, the {kind} of namespace {found['namespace']}")
    if question is not None and has_terminal() and not agrees(question):
        raise Misused("nothing was changed", f"with the name {full_name}, fleet does not ask")


def is_uuid(text: str) -> bool:
    try:
        UUID(text)
    except ValueError:
        return False
    return True
