"""What an instance or a snapshot on the command line stands for.

| reference        | means                                                     |
|------------------|-----------------------------------------------------------|
| a uuid           | that object                                               |
| a short id       | likewise, unless it is a name (`model/base/short_ids.py`) |
| `NAMESPACE/NAME` | the object of that name in that namespace                 |
| a bare name      | the object of that name in the caller's own namespace     |

The admin's commands go on with the uuid, because the name may pass to another object.
"""

from typing import Any
from uuid import UUID

from fleet.cli.outcome import CliRefusal, Misused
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


def resolve_instance(cli: CliContext, reference: str) -> str:
    """Return what to send to the API."""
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
    return str(cli.api.get(f"/instances/{name}")["uuid"])


def instance_path(cli: CliContext, reference: str) -> str:
    return f"/instances/{resolve_instance(cli, reference)}"


def find_snapshot(cli: CliContext, reference: str, namespace: str | None) -> Any:
    namespace, name = split(reference, namespace)
    return cli.api.get(f"/snapshots/{segment(name)}", namespace=namespace)


def resolve_source(cli: CliContext, reference: str) -> str:
    """For a snapshot that an instance is to get. The API looks a bare name up in the namespace of that instance."""
    return str(find_snapshot(cli, reference, None)["uuid"]) if "/" in reference else reference


def name_as_typed(cli: CliContext, namespace: str, name: str) -> str:
    """Return how the caller writes this name. It saves a narrow table the column of namespaces."""
    return name if namespace == cli.namespace else f"{namespace}/{name}"


def is_uuid(text: str) -> bool:
    try:
        UUID(text)
    except ValueError:
        return False
    return True
