"""`fleet instance list` and `show`. They run most often, so they start without the other commands' imports."""

from collections.abc import Mapping, Sequence
from typing import Annotated, Any, Final

from typer import Argument, Option

from fleet.cli.completion import candidates, completion
from fleet.cli.instances.guest_endpoint import endpoint_of
from fleet.cli.instances.name_notes import note_unknown_node
from fleet.cli.instances.names import instance_path, name_as_typed, split
from fleet.cli.instances.pending import print_waits
from fleet.cli.instances.state_text import describe_state
from fleet.cli.nodes import node_scope
from fleet.cli.printing.output import note
from fleet.cli.printing.sorting import BY_NAME, SortOptions
from fleet.cli.session import CliContext
from fleet.model.base.short_ids import shortened

COLUMNS: Final = ("uuid", "name", "namespace", "state", "node", "cpus", "memory_mb", "disk_gb", "created_at")
TABLE_COLUMNS: Final = (*COLUMNS[:5], "address", *COLUMNS[5:])  # scripts count the columns of the other formats
BRIEF_COLUMNS: Final = ("name", "state", "node", "address", "cpus", "memory_mb", "disk_gb", "id")
Instance = Annotated[str, Argument(help="[NAMESPACE/]NAME, or a uuid", autocompletion=completion.instances)]


def list_instances(
    cli: CliContext,
    order: SortOptions,
    *,
    state: Annotated[str | None, Option(help="Only in this state", autocompletion=candidates.instance_states)] = None,
    node: Annotated[str | None, completion.node_option("Only on this node")] = None,
    all_nodes: Annotated[bool, Option("--all", help="Ignore the selection of `fleet node use`")] = False,
    name: Annotated[str | None, Option(help="Only with this name", autocompletion=completion.instances)] = None,
    search: Annotated[str | None, Option(help="A part of a name or an address, or the start of a uuid")] = None,
    tag: Annotated[list[str] | None, Option(metavar="K[=V]", help="Only with this tag; repeatable")] = None,
    namespace: Annotated[str | None, Option(help="Only in this namespace")] = None,
    limit: Annotated[int | None, Option(min=1, help="The maximum number of rows")] = None,
) -> None:
    """List instances by name; in a pipe, newest first. Deleted instances appear only with --state deleted."""
    if name is not None:
        namespace, name = split(name, namespace)
    if node is None and not all_nodes and (node := node_scope.load(cli)):
        note(f"only node {node}, as selected with `fleet node use`; --all shows every node")
    filters: dict[str, Any] = {"state": state, "node": node, "name": name, "search": search, "tag": tag}
    instances = cli.api.get_all("/instances", limit=order.rows_to_read(limit), namespace=namespace, **filters)
    if cli.output.is_human:
        instances = [{**one, "state": describe_state(one), "address": str(endpoint_of(one) or "")} for one in instances]
    if cli.output.is_brief:
        instances = [_brief_row(cli, instance) for instance in instances]
        columns: Sequence[str] = BRIEF_COLUMNS
    else:
        columns = TABLE_COLUMNS if cli.output.is_human else COLUMNS
    instances = order.ordered(cli.output, instances, BY_NAME)[:limit]
    cli.output.listing(instances, columns, title="instances")
    print_waits(cli.output, instances)
    if not instances:
        note_unknown_node(cli, node)


def _brief_row(cli: CliContext, instance: Mapping[str, Any]) -> dict[str, Any]:
    name = name_as_typed(cli, instance["namespace"], instance["name"])
    return {**instance, "name": name, "id": shortened(instance["uuid"])}


def show(cli: CliContext, instance: Instance) -> None:
    """Show an instance's state, uptime, addresses, size, disks and last snapshot. --verbose shows every field."""
    from fleet.cli.instances.instance_text import print_instance, print_login

    found = cli.api.get(instance_path(cli, instance))
    print_instance(cli, found)
    print_login(cli, found)
