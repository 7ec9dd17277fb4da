"""The options of `fleet instance update`."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Annotated, Any

from typer import Option

from fleet.cli.completion.completion import node_option
from fleet.cli.instances.rate_options import RateOptions
from fleet.cli.instances.virtual_hardware import VirtualHardwareOptions, merge_options
from fleet.cli.networks.network_option import network_fields
from fleet.cli.outcome import Misused
from fleet.cli.parsing.durations import duration_option
from fleet.cli.parsing.flags import pairs
from fleet.client.routes import without_none
from fleet.model.lifecycle import RestartPolicy
from fleet.model.snapshots.snapshot_coverage import PolicyUse

Texts = list[str] | None


@dataclass(frozen=True, kw_only=True)
class UpdateOptions(VirtualHardwareOptions, RateOptions):
    name: Annotated[str | None, Option(help="The new name")] = None
    tag: Annotated[Texts, Option(metavar="K[=V]", help="Add or change a tag; repeatable")] = None
    untag: Annotated[Texts, Option(metavar="K", help="Remove a tag; repeatable")] = None
    notes: Annotated[str | None, Option(metavar="TEXT", help="Replace its notes; '' removes them")] = None
    label: Annotated[Texts, Option(metavar="K=V", help="Require this node label; repeatable")] = None
    unlabel: Annotated[Texts, Option(metavar="K", help="No longer require this node label; repeatable")] = None
    rules: Annotated[str | None, Option(metavar="FILE|JSON", help="Replace the rules; [] removes them")] = None
    affinity: Annotated[str | None, Option(metavar="FILE|JSON", help="Replace the affinity; {} removes it")] = None
    node: Annotated[str | None, node_option("Pin it to this node")] = None
    unpin: Annotated[bool, Option("--unpin", help="Remove its pin")] = False
    protect: Annotated[bool, Option("--protect", help="Refuse to delete, rebuild or restore it")] = False
    unprotect: Annotated[bool, Option("--unprotect", help="End its protection")] = False
    restart: Annotated[RestartPolicy | None, Option(help="Whether it starts again after a crash or a panic")] = None
    shutdown_timeout: Annotated[int | None, duration_option("Its time to shut down; at most 1h")] = None
    snapshot_every: Annotated[int | None, duration_option("Take a snapshot this often; 0 ends the schedule")] = None
    snapshot_keep: Annotated[int | None, Option(min=1, help="Keep this many scheduled snapshots")] = None
    snapshot_policy: Annotated[PolicyUse | None, Option(help="Whether a snapshot policy may cover it")] = None
    drives: Annotated[bool | None, Option("--drives/--no-drives", help="Two CD-ROM drives, from its next start")] = None
    reset_variables: Annotated[
        bool | None,
        Option("--reset-variables/--no-reset-variables", help="New UEFI variables at its next start, as secure needs"),
    ] = None
    network: Annotated[Texts, Option(help="All networks of a stopped guest, as in a create; it leaves others")] = None
    floating: Annotated[
        Texts, Option(metavar="NET=IP,...", help="Let these pass the filter too; NET= for none (admin)")
    ] = None
    filter: Annotated[Texts, Option(metavar="NET=on|off", help="Turn an interface's filter on or off (admin)")] = None

    def body(self) -> dict[str, Any]:
        """Return the changes for `PATCH /instances/{uuid}`."""
        from fleet.cli.instances.request_file import read_json_option

        if self.node is not None and self.unpin:
            raise Misused("--node and --unpin exclude each other")
        if self.protect and self.unprotect:
            raise Misused("--protect and --unprotect exclude each other")
        body: dict[str, Any] = {}
        placement: dict[str, Any] = {}
        if self.name is not None:
            body["name"] = self.name
        if self.tag or self.untag:
            body["tags"] = _changes("tag", self.tag, self.untag)
        if self.notes is not None:
            body["notes"] = self.notes
        if self.label or self.unlabel:
            placement["labels"] = _changes("label", self.label, self.unlabel)
        if self.node is not None or self.unpin:
            placement["node"] = self.node
        if placement:
            body["placement"] = placement
        if self.rules is not None:
            body["placement_rules"] = read_json_option(self.rules, "--rules")
        if self.affinity is not None:
            body["affinity"] = read_json_option(self.affinity, "--affinity")
        if self.protect or self.unprotect:
            body["protected"] = self.protect
        if self.restart is not None:
            body["restart"] = self.restart
        body |= without_none(snapshot_every_seconds=self.snapshot_every, snapshot_keep=self.snapshot_keep)
        body |= without_none(snapshot_policy=self.snapshot_policy, shutdown_seconds=self.shutdown_timeout)
        merge_options(body, self.virtual_hardware_fields() | without_none(drives=self.drives))
        body |= without_none(reset_variables=self.reset_variables)
        body |= self.rate_fields()
        body |= self._interface_fields()
        if not body:
            raise Misused("missing: something to change", "for example --tag role=web, --unpin or --protect")
        return body

    def _interface_fields(self) -> dict[str, Any]:
        try:
            fields = network_fields(self.network) if self.network else {}
        except ValueError as error:
            raise Misused(f"--network: {error}") from None
        for text in self.floating or ():
            name, equals, listed = text.partition("=")
            if not equals:
                raise Misused(f"--floating {text!r} lacks the network", "for example --floating prod=192.0.2.250")
            fields.setdefault("floating_addresses", {}).setdefault(name, []).extend(listed.replace(",", " ").split())
        for name, state in pairs(self.filter or [], "--filter").items():
            if state not in {"on", "off"}:
                raise Misused(f"--filter {name}= takes on or off, not {state!r}")
            fields.setdefault("filters", {})[name] = state == "on"
        return fields

    @property
    def tags_without_value(self) -> list[str]:
        return [text.strip() for text in self.tag or () if "=" not in text]

    def require_no_lost_value(self, present: Mapping[str, str]) -> None:
        """As in a create, `--tag K` gives an empty value. If K has another, the user has probably forgotten `=V`."""
        for key in self.tags_without_value:
            if present.get(key):
                remedy = f"write --tag {key}=VALUE; --tag {key}= empties it, and --untag {key} removes the tag"
                raise Misused(f"--tag {key} has no value, and would empty the present one, {present[key]!r}", remedy)


def _changes(kind: str, added: Texts, removed: Texts) -> dict[str, str | None]:
    changes: dict[str, str | None] = dict(pairs(added or [], f"--{kind}", value_optional=kind == "tag"))
    for key in removed or ():
        if "=" in key:
            raise Misused(f"--un{kind} {key!r}: give only the key")
        if changes.setdefault(key, None) is not None:
            raise Misused(f"--{kind} and --un{kind} both name {key}")
    return changes
