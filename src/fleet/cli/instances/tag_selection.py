"""`--tag K=V` in place of names: a command for all instances of one namespace that have the tags."""

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Annotated, Any

from typer import Option

from fleet.cli.instances.data_loss import delete_warnings
from fleet.cli.outcome import CliRefusal, Misused
from fleet.cli.printing.question import confirm_loss
from fleet.cli.session import CliContext
from fleet.model.lifecycle import InstanceState

Tagged = Mapping[str, Mapping[str, Any]]
"""Instances by name, or by uuid where several share a name."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TagOptions:
    tag: Annotated[
        list[str] | None,
        Option(metavar="K[=V]", help="In place of a name: all with this tag; repeatable, and all must match"),
    ] = None
    namespace: Annotated[str | None, Option(help="The namespace that --tag searches; default: your own")] = None

    def __post_init__(self) -> None:
        # The API ignores an empty filter, so an unset shell variable would select every instance.
        if any(not text.partition("=")[0].strip() for text in self.tag or ()) or self.namespace == "":
            raise Misused("--tag and --namespace must not be empty", "is a shell variable unset?")
        if self.namespace and not self.tag:
            raise Misused("--namespace requires --tag", "to name an instance of a namespace, write NAMESPACE/NAME")

    def select(self, cli: CliContext, *, has_names: bool, with_deleting: bool = False) -> Tagged:
        """Return the instances with the tags, oldest first, or none if the command has names."""
        if has_names == bool(self.tag):
            raise Misused("--tag cannot be combined with a name" if has_names else "missing: an instance, or --tag")
        if not self.tag:
            return {}
        namespace = self.namespace or cli.namespace
        listed = cli.api.get_all("/instances", tag=self.tag, namespace=namespace)
        found = [one for one in reversed(listed) if with_deleting or one["state"] != InstanceState.DELETING]
        if not found:
            detail = f"no instance of namespace {namespace} has the tag {' and '.join(self.tag)}"
            hints = (
                ["For those of a tenant, add --namespace NAME"] if namespace == cli.namespace and cli.is_admin else []
            )
            raise CliRefusal({"code": "not_found", "missing": "instance", "detail": detail}, hints=hints)
        name_counts = Counter(one["name"] for one in found)
        return {one["name"] if name_counts[one["name"]] == 1 else one["uuid"]: one for one in found}


def confirm_delete(cli: CliContext, tagged: Tagged) -> None:
    lines = [
        "; ".join(["  {uuid}  {namespace}/{name} ({state})".format_map(instance), *delete_warnings(cli, instance)])
        for instance in tagged.values()
    ]
    loss = "1 instance and its disks" if len(tagged) == 1 else f"{len(tagged)} instances and their disks"
    confirm_loss("\n".join(["the tags select:", *lines, f"this deletes {loss}"]), "Delete?")
