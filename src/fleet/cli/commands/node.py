"""`fleet node`."""

import os
import re
import shlex
import sys
import time
from collections.abc import Collection
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Annotated, Any, Final

from typer import Argument, Exit, Option

from fleet.cli.capacity.resource_option import resource_fields, resource_option
from fleet.cli.commands.config import Config, settings_of
from fleet.cli.commands.task import Wait, exit_if_incomplete, report
from fleet.cli.completion import completion
from fleet.cli.instances.data_loss import Yes, must_ask
from fleet.cli.instances.names import resolve_instance, resolve_source
from fleet.cli.monitoring.event_text import EventOptions, show_events
from fleet.cli.nodes import node_scope
from fleet.cli.nodes.hardware_text import print_hardware
from fleet.cli.nodes.node_text import BLOCK_STATES, describe_node_state, lacks_worker, node_summary
from fleet.cli.nodes.pool_text import print_pools
from fleet.cli.outcome import REFUSED, Misused
from fleet.cli.parsing.dry_run import ExitCode, require_dry_run
from fleet.cli.parsing.durations import duration_option
from fleet.cli.parsing.flags import CommandGroup, pairs
from fleet.cli.printing.output import Output, OutputFormat, abridge, note, print_error
from fleet.cli.printing.question import confirm_loss, has_terminal
from fleet.cli.printing.secret_text import Bare, print_secret
from fleet.cli.printing.sorting import SortOptions
from fleet.cli.session import CliContext
from fleet.client import ClientError
from fleet.client.routes import segment, without_none
from fleet.model.capacity.resources import DIMENSIONS

app = CommandGroup()
STATUS: Final = ("name", "state", "scheduling")
RESOURCE_FIELDS: Final = (
    *("custom_resources", "custom_resources_used", "custom_resources_in_file"),
    *("hardware_resources", "hardware", "storage_pools"),
)
MEASURED: Final = (
    *("host", "metrics", "failed_collectors", "capacity", "memory_shortfall_mb"),
    *("gpus", "mig_instances", "worker", "release", "ranks_last_until", "pressed_for", "block", "return_state"),
    "maintenance",
    *RESOURCE_FIELDS[1:],
)
GPU_TABLES: Final = {
    "gpus": ("uuid", "model", "memory_mb", "state", "bound_to", "kept_for"),
    "mig_instances": ("uuid", "profile", "kind", "parent_gpu_uuid", "state", "bound_to"),
}
BLOCK_COLUMNS: Final = ("name", "state", "addresses", "removed", "requested_at", "reason")
NAMES_SHOWN_MAX: Final = 4
GUESTS_SHOWN_MAX: Final = 50
FENCING_SECONDS_MAX: Final = 1800  # for several attempts on several levels
FENCING_SECONDS_USUAL: Final = 20
Name = Annotated[str, Argument(help="The node's name", autocompletion=completion.nodes)]


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeOptions:
    label: Annotated[list[str] | None, Option(metavar="K=V", help="A label; repeatable")] = None
    region: Annotated[str | None, Option(help="The node's region")] = None
    arch: Annotated[str | None, Option(help="amd64 or arm64")] = None
    backend: Annotated[str | None, Option(help="libvirt or simulated; for placement only: qemu, firecracker")] = None
    sleepy_pool: Annotated[bool | None, Option(help="Reserve the node for sleepy instances")] = None
    max_instances: Annotated[str | None, Option(help="The maximum number of instances, or unlimited")] = None
    gpu_kind: Annotated[str | None, Option(help="The kind of its GPUs, if they report no model")] = None
    gpu_count: Annotated[int | None, Option("--gpus", min=0, help="The number of whole GPUs to use; 0: all")] = None
    mig_profile: Annotated[list[str] | None, Option(metavar="P=N", help="Slices per MIG profile; list all")] = None
    resource: Annotated[list[str] | None, resource_option("The count of a custom resource; NAME= removes it")] = None

    def body(self) -> dict[str, Any]:
        body = without_none(**asdict(self))
        body |= resource_fields(body.pop("resource", None), "custom_resources", removes=True)
        if self.label:
            body["labels"] = pairs(body.pop("label"), "--label")
        for profile, count in pairs(body.pop("mig_profile", []), "--mig-profile").items():
            if not re.fullmatch(r"[0-9]{1,100}", count):
                raise Misused(f"--mig-profile {profile}={count}: write the number of slices, such as 1g.10gb=7")
            body.setdefault("mig_profiles", {})[profile] = int(count)
        if self.max_instances is not None:
            if not re.fullmatch(r"\d{1,100}|unlimited", self.max_instances):
                raise Misused(f"--max-instances {self.max_instances!r}: write a whole number, or unlimited")
            body["max_instances"] = None if self.max_instances == "unlimited" else int(self.max_instances)
        return body


@dataclass(frozen=True, slots=True, kw_only=True)
class DrainOptions:
    to: Annotated[
        list[str] | None, Option(metavar="A,B", help="Use only these nodes", autocompletion=completion.nodes)
    ] = None
    any: Annotated[bool, Option("--any", help="With --to: use other nodes when those have no room")] = False
    parallel: Annotated[int | None, Option(metavar="K", help="Concurrent migrations, 1 to 64; default: 2")] = None
    ignore_pins: Annotated[bool, Option("--ignore-pins", help="Move pinned instances too, with their pins")] = False
    deadline: Annotated[int | None, duration_option("Start no move later; default: 2h, more while copies advance")] = (
        None
    )
    dry_run: Annotated[bool, Option("--dry-run", help="Only show the moves; exit 1 unless all can start")] = False
    exit_code: ExitCode = False

    def __post_init__(self) -> None:
        require_dry_run(exit_code=self.exit_code, dry_run=self.dry_run)

    def body(self) -> dict[str, Any]:
        names = [name.strip() for name in ",".join(self.to).split(",")] if self.to else None
        limits = without_none(destinations=names, parallel=self.parallel, deadline_seconds=self.deadline)
        return limits | {"any": self.any, "ignore_pins": self.ignore_pins, "dry_run": self.dry_run}


@dataclass(frozen=True, slots=True, kw_only=True)
class EvacuateOptions:
    fenced: Annotated[
        bool, Option("--fenced", help="Confirm that the node is powered off; fleet asks its fence device too")
    ] = False
    restore: Annotated[bool, Option("--restore", help="Give local disks the newest snapshot in their history")] = False
    snapshot: Annotated[
        list[str] | None,
        Option(metavar="INSTANCE=SNAPSHOT", help="Give an instance this snapshot; repeatable"),
    ] = None
    roll_back: Annotated[
        bool, Option("--roll-back", help="With a snapshot: also replace the instance's disks that have survived")
    ] = False
    rebuild: Annotated[bool, Option("--rebuild", help="Recreate instances with local disks; their data is lost")] = (
        False
    )
    deadline: Annotated[
        int | None, duration_option("Give up after this time; default: 2h, more while copies advance")
    ] = None
    dry_run: Annotated[bool, Option("--dry-run", help="Only show what would happen and which data is lost")] = False
    exit_code: ExitCode = False

    def __post_init__(self) -> None:
        require_dry_run(exit_code=self.exit_code, dry_run=self.dry_run)
        if self.roll_back and not (self.restore or self.snapshot):
            raise Misused("--roll-back needs a snapshot", "add --restore, or --snapshot INSTANCE=SNAPSHOT")

    @property
    def losses(self) -> list[str]:
        losses = []
        if self.restore or self.snapshot:
            disks = "all its disks" if self.roll_back else "its local disks"
            losses.append(f"a restored instance loses what it has written to {disks} since its snapshot")
            losses.append("a local disk that the snapshot lacks comes back empty")
        if self.rebuild:
            losses.append("a rebuilt instance loses all data on its local disks")
        return losses


@app.command("list")
def list_nodes(cli: CliContext, order: SortOptions) -> None:
    """List nodes with their committed resources and limits."""
    nodes = cli.api.get_all("/nodes")
    for node in () if cli.output.is_json else nodes:
        for name in DIMENSIONS if node["capacity"] else ():
            used = node["capacity"]["used"][name]
            limit = node["capacity"]["limit"][name]
            node.update(
                {name: f"{used}/{'∞' if limit is None else limit}", f"used_{name}": used, f"limit_{name}": limit}
            )
        if cli.output.is_human:
            node["state"] = describe_node_state(node)
    amounts = list(DIMENSIONS)
    if cli.output.form is OutputFormat.CSV:  # A spreadsheet would read 4/12 as a date.
        amounts = [f"{part}_{name}" for name in DIMENSIONS for part in ("used", "limit")]
    nodes = order.ordered(cli.output, nodes, ["name"])
    cli.output.listing(nodes, (*STATUS, "sample_age_seconds", *amounts), title="nodes")


@app.command()
def spawns(
    cli: CliContext,
    clear_failed: Annotated[bool, Option("--clear-failed", help="End the pause that follows a failure")] = False,
) -> None:
    """Show the latest request of AUTO_SPAWN for a new node in each pool."""
    if clear_failed:
        cli.api.request("DELETE", "/admin/spawns/failed")
    columns = ("arch", "pool", "state", "node", "requested_at", "deadline_at", "error")
    cli.output.listing(cli.api.get("/admin/spawns")["items"], columns, title="requests for nodes")


@app.command()
def show(cli: CliContext, name: Name) -> None:
    """Show a node's machine, use, guests, pools, NUMA cells and GPUs. --verbose adds its whole last sample."""
    from fleet.model.domains.domain import WITHOUT_PAGE_REPORTING
    from fleet.model.nodes.sample import HARDWARE_PROBLEMS

    output = cli.output
    node = cli.api.get(_path(name))
    if not output.is_human:
        output.record(node)
        return
    block = node["block"]
    guests = node["metrics"].pop(WITHOUT_PAGE_REPORTING, None)
    node["metrics"].pop(HARDWARE_PROBLEMS, None)  # they follow the cells
    node["metrics"].pop("storage_pools", None)  # they have a table
    worker = node["worker"]
    if output.is_brief:
        output.record(node_summary(node, cli.api.get_all("/instances", limit=GUESTS_SHOWN_MAX, node=name)))
    else:
        del node["block"]  # it has a paragraph
        _print_every_field(output, node)
    print_pools(output, {name: node})
    _print_resources(output, node)
    if node["hardware"]:
        print_hardware(output, node["hardware"])
    for key, columns in GPU_TABLES.items():
        if node[key]:
            output.text()
            output.listing(node[key], columns)
    if block:
        output.text(f"\nThis node is {BLOCK_STATES[block['state']]} in Ceph: {', '.join(block['addresses'])}.")
        output.text(
            block["reason"] or "fleet lifts the block when the node has returned, and has ended its old guests."
        )
    if worker and worker.get("emulated"):
        output.text("\nThis node has no KVM, so its guests are emulated and slow. `fleet node check` on it says why.")
    if shortfall_mb := node["memory_shortfall_mb"]:
        output.text(
            f"\nThe committed memory exceeds physical memory, swap and KSM's savings by {shortfall_mb} MiB."
            " If the guests use all of theirs, the kernel kills some."
        )
    if guests:
        output.text("\nThese guests lack free page reporting: they keep freed memory until they are recreated.")
        output.listing(guests, ("name", "uuid"))


@app.command()
def check(cli: CliContext, config: Config = None) -> None:
    """Check this hypervisor: KVM, firmware, KSM, storage, cores and devices. Run it as root; it needs no API."""
    from fleet.agent.checks.host_check import check_host
    from fleet.model.nodes.findings import OFFER, Verdict

    findings = list(check_host(settings_of(config)))
    if cli.output.is_human:
        for finding in findings:
            if finding.check == OFFER:
                cli.output.text("\n# This host could offer the following. Paste what you want into its inventory.")
                cli.output.lines(finding.found.splitlines())  # wrapped lines would not be YAML
                continue
            cli.output.text(f"{finding.verdict:<8} {finding.check:<11} {finding.found}")
            if finding.remedy:
                cli.output.text(f"{'':<8} {'remedy':<11} {finding.remedy}")
    else:
        cli.output.listing([finding._asdict() for finding in findings], ("check", "verdict", "found", "remedy"))
    if any(finding.verdict is Verdict.FAILED for finding in findings):
        raise Exit(REFUSED)


@app.command()
def mark_pool(
    cli: CliContext,
    pool: Annotated[str, Argument(help="A name from NODE_STORAGE_POOLS")],
    any_file_system: Annotated[
        bool, Option("--any-file-system", help="Accept the root file system, and a local one for a shared pool")
    ] = False,
    again: Annotated[bool, Option("--again", help="The pool had a marker, and its disk was replaced")] = False,
    config: Config = None,
) -> None:
    """Mark the mounted folder of a storage pool, which puts it online. Run it as root on the node; it needs no API."""
    from fleet.storage.pool import NotMarked
    from fleet.storage.pools import Pools

    settings = settings_of(config)
    pools = settings.node_storage_pools
    if pool not in pools:
        raise Misused(f"{pool} is not in NODE_STORAGE_POOLS of {settings.path}, which has {', '.join(pools) or 'none'}")
    try:
        is_changed = Pools.of(settings)[pool].prepare(any_file_system=any_file_system, again=again)
    except NotMarked as refusal:
        print_error(str(refusal))
        raise Exit(REFUSED) from None
    if cli.output.is_human:
        cli.output.text(f"pool {pool} at {pools[pool].path} is marked {'now' if is_changed else 'already'}")
    else:
        cli.output.record({"pool": pool, "path": pools[pool].path, "changed": is_changed})


@app.command()
def register(
    cli: CliContext,
    options: NodeOptions,
    name: Annotated[str | None, Argument(help="The node's name; default: this machine, as configured")] = None,
    config: Config = None,
) -> None:
    """Register a node, which accepts instances after its first sample. For a known node, replace the given fields."""
    body = {"name": name} if name else _local_registration(config)
    _print_settings(cli.output, cli.api.request("POST", "/nodes", body | options.body()))


def _local_registration(config: Path | None) -> dict[str, Any]:
    from fleet.measure.gpu_file import read_gpu_file

    settings = settings_of(config)
    # Without a configuration, defaults would overwrite the node's registered settings.
    if not settings.path.exists() and not any(name.startswith("FLEET_NODE_") for name in os.environ):
        raise Misused(f"which node? {settings.path} does not exist", "give the node's name, or --config")
    # Only the GPU kind and counts are registered. The devices arrive with the samples.
    gpus = read_gpu_file(Path(settings.gpu_inventory_file)).registration() if settings.gpu_inventory_file else {}
    fields = ("name", "region", "arch", "backend", "sleepy_pool", "max_instances")
    body = gpus | {field: getattr(settings, f"node_{field}") for field in fields}
    return body | {"labels": dict(settings.node_labels), "gpu_kind": settings.node_gpu_kind or gpus.get("gpu_kind", "")}


@app.command()
def update(
    cli: CliContext,
    name: Name,
    options: NodeOptions,
    unset_label: Annotated[list[str] | None, Option(metavar="K", help="A label to remove; repeatable")] = None,
) -> None:
    """Change the given fields and labels, and keep all others."""
    body = options.body()
    added = body.pop("labels", {})
    removed = dict.fromkeys(unset_label or ())
    if both := added.keys() & removed:
        raise Misused(f"--label and --unset-label both name {', '.join(sorted(both))}")
    if added or removed:  # The service merges changes, so concurrent updates of different labels both apply.
        body["label_changes"] = added | removed
    if not body:
        raise Misused("nothing to change", "fleet node update --help")
    removed_resources = [resource for resource, count in body.get("custom_resources", {}).items() if count is None]
    before = cli.api.get(_path(name)) if (removed or removed_resources) and cli.output.is_human else {}
    _print_settings(cli.output, cli.api.request("PUT", _path(name), body))
    _print_absent(cli.output, "label", removed, before.get("labels", {}))
    _print_absent(cli.output, "resource", removed_resources, before.get("custom_resources", {}))


def _print_absent(output: Output, noun: str, removed: Collection[str], present: Collection[str]) -> None:
    """A removal can be repeated, so an absent name is no error. But it is probably misspelled."""
    if absent := ", ".join(sorted(set(removed) - set(present))):
        output.text(f"it had no {noun} {absent} to remove; its {noun}s were: {', '.join(sorted(present)) or 'none'}")


@app.command()
def remove(
    cli: CliContext,
    name: Name,
    lost: Annotated[bool, Option("--lost", help="Give up the instances of a dead node; evacuate it first")] = False,
    yes: Annotated[bool, Option("--yes", help="With --lost: skip the confirmation")] = False,
) -> None:
    """Remove an empty node, or a dead one, and revoke its token and its certificates for migration."""
    if lost and not yes:
        state = cli.api.get(_path(name))["state"]
        count = len(cli.api.get_all("/instances", node=name))
        warning = f"node {name} is {state}; its instances ({count}) will be lost, and fleet will not stop their guests"
        if count:
            warning += f". To restart them elsewhere, first see: fleet node evacuate {name} --dry-run"
        if not sys.stdin.isatty():
            raise Misused(warning, f"make sure that it is off, then confirm: fleet node remove {name} --lost --yes")
        note(f"{warning}. Make sure that it is off, then type its name:")
        if sys.stdin.readline().strip() != name:
            raise Misused("that is not the node's name; nothing was changed")
    cli.api.request("DELETE", _path(name) + ("?lost=true" if lost else ""))
    cli.output.text(f"node {name} is removed")
    for event in cli.api.get_all(f"{_path(name)}/events", limit=1, newest_first="true", message="node removed"):
        if event["payload"].get("certificates_revoked"):
            note("its certificates for libvirt and migration are revoked; if it is to return, site.yml issues new ones")
        if event["payload"].get("is_galera_member"):
            note("its host can still join Galera; to end that, take it out of the inventory, and run site.yml")


@app.command()
def events(
    cli: CliContext,
    name: Name,
    options: EventOptions,
    scheduling: Annotated[bool, Option("--scheduling", help="Show its results in the last 200 decisions")] = False,
) -> None:
    """Show the last 1000 events of a node."""
    if scheduling:
        show_events(cli, _path(name), options, default_limit=200, scheduling="true")
    else:
        show_events(cli, _path(name), options)


@app.command()
def cordon(cli: CliContext, name: Name) -> None:
    """Stop placing instances on a node. Its existing instances stay."""
    node = cli.api.request("POST", f"{_path(name)}/cordon")
    cli.output.record({key: node[key] for key in STATUS})


@app.command()
def uncordon(cli: CliContext, name: Name) -> None:
    """Resume placing instances on a node."""
    node = cli.api.request("POST", f"{_path(name)}/uncordon")
    cli.output.record({key: node[key] for key in STATUS})


@app.command()
def release_device(
    cli: CliContext,
    name: Name,
    addresses: Annotated[
        list[str], Argument(metavar="ADDRESS...", help="A PCI address, such as 0000:3b:00.0, or the uuid of a GPU")
    ],
) -> None:
    """Let any namespace get a PCI device or a GPU that is kept for its last one. Erase the device first."""
    cli.api.request("POST", f"{_path(name)}/devices/release", {"addresses": addresses})
    cli.output.text(f"any namespace can get {', '.join(addresses)} on {name}")


@app.command()
def drain(cli: CliContext, name: Name, options: DrainOptions, wait: Wait = False) -> None:
    """Migrate all instances off a node, then leave it cordoned. An instance that cannot move keeps running."""
    task = cli.api.request("POST", f"{_path(name)}/drain", options.body())
    if task["parallel"] < (options.parallel or 0) and not task["reason"]:  # a preview says so itself
        note(f"--parallel was lowered from {options.parallel} to {task['parallel']}, the limit of a libvirt node")
    task = report(cli, task, wait=wait)
    if task["state"] == "done":
        cli.output.text(f"{name} is empty and cordoned; to use it again: fleet node uncordon {name}")
    elif options.dry_run and task["go"]:
        cli.output.text("go: all instances can move now")
    elif options.dry_run:
        blocked = sum(move["state"] != "planned" for move in task["moves"])
        cli.output.text(f"no-go: {blocked} of {len(task['moves'])} instances cannot move now")
        raise Exit(REFUSED)


@app.command()
def undrain(cli: CliContext, name: Name) -> None:
    """Cancel a node's drain, if one is running, and place instances on the node again."""
    node = cli.api.request("POST", f"{_path(name)}/undrain")
    cli.output.record({key: node[key] for key in STATUS})


@app.command()
def evacuate(cli: CliContext, name: Name, options: EvacuateOptions, wait: Wait = False, yes: Yes = False) -> None:
    """Restart a dead node's instances from shared storage. Others stay lost, unless restored or rebuilt."""
    if not (options.fenced or options.dry_run):
        remedy = f"power it off, then confirm that: {_fenced_command(name, options, wait=wait)}"
        raise Misused(f"if node {name} is still on, its guests could run twice", remedy)
    body = without_none(
        fenced=options.fenced,
        rebuild=options.rebuild,
        dry_run=options.dry_run,
        restore=options.restore,
        roll_back=options.roll_back or None,
        deadline_seconds=options.deadline,
    )
    if options.snapshot:
        body["snapshots"] = {
            _instance_on(cli, instance): resolve_source(cli, snapshot)
            for instance, snapshot in _chosen_snapshots(options.snapshot).items()
        }
    if options.losses and not options.dry_run and must_ask(yes=yes):
        loss = f"on node {name}, {'; '.join(options.losses)}. --dry-run lists the instances"
        confirm_loss(loss, "Evacuate it?")
    task = report(cli, cli.api.request("POST", f"{_path(name)}/evacuate", body), wait=wait)
    if task["state"] == "done":
        cli.output.text(f"{name} is cordoned; when it is back: fleet node uncordon {name}")
    if wait:
        exit_if_incomplete(cli, task)
    stays_lost = any(move.get("action") == "lost" or move["state"] in {"waiting", "failed"} for move in task["moves"])
    if options.exit_code and stays_lost:
        raise Exit(REFUSED)


def _fenced_command(name: str, options: EvacuateOptions, *, wait: bool) -> str:
    """The advice is copied as it is, so it keeps the options that decide which guests come back."""
    words = ["fleet", "node", "evacuate", name, "--fenced"]
    flags = {
        "--restore": options.restore,
        "--roll-back": options.roll_back,
        "--rebuild": options.rebuild,
        "--wait": wait,
    }
    words += [flag for flag, is_given in flags.items() if is_given]
    for pair in options.snapshot or ():
        words += ["--snapshot", pair]
    return shlex.join(words)


def _instance_on(cli: CliContext, reference: str) -> str:
    """The API looks a bare name up among the instances of the node."""
    return resolve_instance(cli, reference) if "/" in reference else reference


def _chosen_snapshots(pairs: list[str]) -> dict[str, str]:
    chosen: dict[str, str] = {}
    for pair in pairs:
        instance, _, snapshot = pair.partition("=")
        if not (instance and snapshot):
            raise Misused(f"--snapshot {pair} lacks the instance or the snapshot", "write --snapshot INSTANCE=SNAPSHOT")
        if chosen.setdefault(instance, snapshot) != snapshot:
            raise Misused(f"--snapshot gives instance {instance} two snapshots")
    return chosen


@app.command()
def fence(
    cli: CliContext,
    name: Name,
    check: Annotated[
        bool, Option("--check", help="Only test the agent and the blocklist; a live node must read on")
    ] = False,
    yes: Annotated[bool, Option("--yes", help="Do not ask, even if the node is alive and has instances")] = False,
) -> None:
    """Cut a node's power with its fence agent, and wait for the result. Its guests die at once."""
    if not (check or yes) and has_terminal() and cli.api.get(_path(name))["state"] != "missing":
        count = len(cli.api.get_all("/instances", node=name))
        if count:
            confirm_loss(f"node {name} is not missing, and its instances ({count}) stop at once", "Cut its power?")
    fencing = _request_fencing(cli, name, check=check)
    if fencing["state"] == "interrupted" and not _has_returned(cli, name, fencing):
        # A leader that cuts the power of its own host cannot store the result. A second `off` does no harm.
        note(f"the fencing was interrupted, as it is when {name} runs the leading reconciler; repeating it once")
        fencing = _request_fencing(cli, name, check=check)
    if not cli.output.is_human:
        cli.output.record(fencing)
    elif fencing["state"] != "done":
        reason = fencing["reason"] or "no reconciler has stored a result"
        print_error(f"{'check' if check else 'fencing'} of {name} {fencing['state']}: {reason}")
    elif check and fencing["power"] is None:
        cli.output.text(f"the level `ceph` works: fleet knows the addresses of {name}, and can read Ceph's blocklist")
    elif check:
        cli.output.text(f"the agent works: {name} is {fencing['power']}")
    elif cli.output.is_for_terminal and not cli.api.get_all("/instances", limit=1, node=name):
        cli.output.text(f"{name} is off, and has no instances.")
    else:
        cli.output.text(f"{name} is off. Its instances keep their last state until it is evacuated.")
        cli.output.text(f"With AUTO_EVACUATE, fleet does that after its usual wait; see: fleet node events {name}")
        cli.output.text(f"Otherwise, once the node is missing: fleet node evacuate {name} --fenced")
    if fencing["state"] != "done":
        raise Exit(REFUSED)


def _has_returned(cli: CliContext, name: str, fencing: Any) -> bool:
    """A second request would count as one for a live node, which the operator has not confirmed."""
    return bool(fencing["node_was_missing"]) and cli.api.get(_path(name))["state"] != "missing"


def _request_fencing(cli: CliContext, name: str, *, check: bool) -> Any:
    """Return the fencing once it has ended, or when the wait has."""
    from fleet.client.waiting import poll

    requested = cli.api.request("POST", f"{_path(name)}/fence", {"check": check})
    requested_at = time.monotonic()
    has_explained = False
    try:
        for fencing in poll(cli.api, f"/fencings/{requested['id']}", FENCING_SECONDS_MAX):
            if fencing["state"] not in {"requested", "running"}:
                break
            if not has_explained and time.monotonic() - requested_at >= FENCING_SECONDS_USUAL:
                note("no result yet; a fence device that does not answer, such as an unplugged host's, takes minutes")
                has_explained = True
    except (KeyboardInterrupt, ClientError):
        note(f"no longer waiting; the request stands, and its result will be in: fleet node events {name}")
        raise
    return fencing


@app.command()
def blocks(cli: CliContext, order: SortOptions) -> None:
    """List the nodes that fleet keeps on Ceph's blocklist, also removed nodes."""
    blocked = order.ordered(cli.output, cli.api.get("/blocks")["items"], ["name"])
    cli.output.listing(blocked, BLOCK_COLUMNS, title="blocks")


@app.command()
def unblock(
    cli: CliContext,
    name: Annotated[str, Argument(help="A name from `fleet node blocks`")],
    fenced: Annotated[
        bool, Option("--fenced", help="Confirm that the host is off or, without a fence device, has restarted")
    ] = False,
) -> None:
    """Take a removed node off Ceph's blocklist. A registered node leaves it by itself."""
    if not fenced:
        remedy = f"power it off, then confirm that: fleet node unblock {name} --fenced"
        raise Misused(f"if {name} still runs its old guests, they could write to their disks again", remedy)
    cli.output.record(cli.api.request("POST", f"/blocks/{segment(name)}/lift", {"fenced": True}))


@app.command()
def use(
    cli: CliContext,
    name: Annotated[str | None, Argument(help="Omit it to show the selection", autocompletion=completion.nodes)] = None,
    clear: Annotated[bool, Option("--clear", help="Select no node")] = False,
) -> None:
    """Limit `fleet instance list` to one node, on this client. It does not affect where instances are placed."""
    from fleet.model.request import is_name

    if name is not None and (clear or not is_name(name)):
        raise Misused("give a node or --clear, not both" if clear else f"{name!r} is not a node's name")
    if name and cli.is_admin:  # tenants cannot look nodes up
        cli.api.get(_path(name))
    if name or clear:
        node_scope.store(cli, name)
    node = node_scope.load(cli)
    cli.output.text(f"`fleet instance list` shows {f'only node {node}' if node else 'all nodes'}")
    if not cli.output.is_human:
        cli.output.record({"node": node})


@app.command()
def token(
    cli: CliContext,
    name: Name,
    revoke: Annotated[bool, Option("--revoke", help="Only revoke the old token")] = False,
    bare: Bare = False,
) -> None:
    """Replace a node's token, and show it once. The token allows only that node's samples, operations and images."""
    if revoke and bare:
        raise Misused("--revoke makes no token that --bare could print")
    if revoke:
        cli.api.request("DELETE", f"{_path(name)}/token")
        cli.output.text(f"node {name} has no token any more")
    else:
        print_secret(cli.output, cli.api.request("POST", f"{_path(name)}/token", None), "token", bare=bare)


def _path(name: str) -> str:
    return f"/nodes/{segment(name)}"


def _print_every_field(output: Output, node: dict[str, Any]) -> None:
    if worker := node["worker"]:
        for key in ("machines", "cpu_models", "cpu_features"):
            worker[key] = abridge(worker.get(key, []), NAMES_SHOWN_MAX, separator=" ")
        worker["landing"] = (worker.get("landing") or {}).get("uri")
        worker.pop("landing_cpus", None)
        worker.pop("landing_access", None)
    elif lacks_worker(node):
        node["worker"] = "no worker"
    output.record({key: value for key, value in node.items() if key not in {*GPU_TABLES, *RESOURCE_FIELDS}})


def _print_settings(output: Output, node: dict[str, Any]) -> None:
    output.record({key: value for key, value in node.items() if key not in MEASURED} if output.is_human else node)


def _print_resources(output: Output, node: dict[str, Any]) -> None:
    rows = []
    for name, used in node["custom_resources_used"].items():
        count = node["custom_resources"].get(name)
        in_file = name in node["custom_resources_in_file"]
        rows.append({"resource": name, "count": count, "used": used, "in_file": in_file})
    if rows:
        output.text()
        output.listing(rows, ("resource", "count", "used", "in_file"))
