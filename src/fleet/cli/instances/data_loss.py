"""The questions before a command destroys disks or snapshots. A script is never asked."""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Annotated, Any

from typer import Option

from fleet.cli.instances.instance_history import last_snapshot
from fleet.cli.printing import question
from fleet.cli.session import CliContext
from fleet.client import ApiError
from fleet.model.lifecycle import Origin
from fleet.names import qualified

Yes = Annotated[bool, Option("--yes", help="Do not ask before data is lost")]


def must_ask(*, yes: bool) -> bool:
    return not yes and question.has_terminal()


def confirm_deletes(cli: CliContext, instances: Sequence[Mapping[str, Any]], *, with_adopted_disks: bool) -> None:
    """Ask once for all instances that lose their disks."""
    losses = [
        f"this deletes {qualified(instance['namespace'], instance['name'])} ({instance['state']}) "
        f"with all data on its disks: {_disks_of(instance)}; {_what_stays(cli, instance)}"
        for instance in instances
        if not instance["external"] and (with_adopted_disks or instance["origin"] != Origin.ADOPTED)
    ]
    if losses:
        question.confirm_loss("\n".join(losses), "Delete?")


def _disks_of(instance: Mapping[str, Any]) -> str:
    disks = [{"name": "root", "size_gb": instance["disk_gb"]}, *instance["data_disks"]]
    return ", ".join(f"{disk['name']} ({disk['size_gb']} GiB)" for disk in disks)


def _what_stays(cli: CliContext, instance: Mapping[str, Any]) -> str:
    snapshot = last_snapshot(cli, instance)
    if snapshot is None:
        return "it has no usable snapshot"
    warnings = delete_warnings(cli, instance)
    stay = "stay for now" if warnings else "stay"
    return "; ".join([f"its snapshots {stay}, the last from {snapshot}", *warnings])


def delete_warnings(cli: CliContext, instance: Mapping[str, Any]) -> list[str]:
    """Such as when its snapshots expire."""
    with suppress(ApiError):  # the delete itself reports a refusal
        return list(cli.api.request("DELETE", f"/instances/{instance['uuid']}", query={"dry_run": True})["warnings"])
    return []


def confirm_fewer_snapshots(owner: str, keep: int) -> None:
    loss = f"{owner} will keep only the newest {keep} of its scheduled snapshots, and lose the older ones"
    question.confirm_loss(loss, "Go ahead?")
