"""`fleet explain`, `fleet capacity`, and the options that they share with `fleet instance create`."""

from collections.abc import Callable, Mapping
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Annotated, Any, Final

from typer import Argument, Exit, Option

from fleet.cli.capacity.loss_report import show_survival
from fleet.cli.capacity.recovery_forecast import print_obstacles, read_forecast, show_forecast
from fleet.cli.capacity.resource_option import resized_resources, resource_fields, resource_option
from fleet.cli.commands.decision import print_remedies
from fleet.cli.completion.candidates import strategies
from fleet.cli.completion.completion import images, instance_option, node_option, nodes, pools, snapshots
from fleet.cli.instances.data_disk_option import DATA_DISK, option_disks
from fleet.cli.instances.names import find_snapshot, resolve_instance, split
from fleet.cli.instances.rate_options import RateOptions
from fleet.cli.instances.resize_text import target_size
from fleet.cli.instances.virtual_hardware import VIRTUAL_HARDWARE_OPTIONS, VirtualHardwareOptions, merge_options
from fleet.cli.monitoring.event_text import describe_rule
from fleet.cli.networks.network_option import LISTS, network_fields
from fleet.cli.outcome import REFUSED, Misused
from fleet.cli.parsing.dry_run import ExitCode
from fleet.cli.parsing.durations import duration_option
from fleet.cli.parsing.flags import pairs
from fleet.cli.parsing.sizes import (
    DISK,
    MAX_MEMORY,
    MEMORY,
    NEW_DISK,
    NEW_MEMORY,
    PAGE_SIZE,
    Change,
    absolute,
    new_cpus,
    parse_sizes,
)
from fleet.cli.printing.brief_refusal import brief_lines
from fleet.cli.printing.field_names import API_NAMES
from fleet.cli.printing.output import Output, warn
from fleet.cli.session import CliContext
from fleet.client import NotFound
from fleet.client.routes import without_none
from fleet.model.capacity.resources import (
    CELL_MEMORY,
    CORES,
    DIMENSIONS,
    HUGE_PAGES,
    LOCKED_MEMORY,
    POOL_PREFIX,
    noun_of,
)
from fleet.model.disks import DEFAULT_POOL
from fleet.model.lifecycle import RestartPolicy
from fleet.model.scheduling.labels import is_label
from fleet.model.snapshots.snapshot_coverage import PolicyUse
from fleet.model.spelling import suggestion
from fleet.placement.explain.ruled_out import predicate, stage_words

EXPLAIN_ROWS_MAX: Final = 10
PAYERS: Final = {
    "quota": "the namespace's quota",
    "claim": "the namespace's claim",
    "cluster": "the cluster's unclaimed capacity",
}
CAPACITY_ROWS_MAX: Final = 20
IMAGE_DEFAULTS: Final = {"cpus": 1, "memory_mb": 1024, "disk_gb": 1}
INSTALLER_DEFAULTS: Final = {"cpus": 1, "memory_mb": 2048}  # a live system runs from memory
REASONS: Final = ("resize", "migrate", "evacuate")
HARDWARE_LIMITS: Final = ("gpus", CORES, HUGE_PAGES, CELL_MEMORY, LOCKED_MEMORY, "NUMA cells")
CHANGEABLE: Final = ("cpus", "memory", "disk", "dedicated", "huge_pages", "node")
NETWORK_HELP: Final = (
    f"A network to join; repeatable; default: the first open one. The admin may add {', '.join(LISTS)} and "
    "mac, as in lan,address=192.0.2.50/24,gateway=192.0.2.1"
)
CDROM_HELP: Final = "A CD-ROM for the first drive; repeat it for the second. Without --image, the root disk is blank"
DEDICATED: Final = Option("--dedicated/--no-dedicated", help="Whole physical cores, and memory from their NUMA cell")


@dataclass(frozen=True, kw_only=True)
class ConstraintOptions:
    pool: Annotated[
        str | None, Option(help="The root disk's storage pool; default: NEW_DISKS_POOL", autocompletion=pools)
    ] = None
    data_disk: Annotated[list[str] | None, DATA_DISK] = None
    namespace: Annotated[str | None, Option(help="Act for another namespace (admin only)")] = None
    label: Annotated[list[str] | None, Option(metavar="K=V", help="Only on nodes with this label; repeatable")] = None
    region: Annotated[str | None, Option(help="Only in this region")] = None
    arch: Annotated[str | None, Option(help="amd64 or arm64")] = None
    gpus: Annotated[int | None, Option(help="The number of GPUs or MIG slices")] = None
    gpu_kind: Annotated[str | None, Option(help="The kind of GPU, such as A100")] = None
    gpu_profile: Annotated[str | None, Option(help="The MIG profile, such as 1g.10gb")] = None
    resource: Annotated[list[str] | None, resource_option("A custom resource or PCI devices, such as nvme=1")] = None
    dedicated: Annotated[bool | None, DEDICATED] = None
    huge_pages: Annotated[int | None, PAGE_SIZE] = None


@dataclass(frozen=True, kw_only=True)
class GuestOptions:
    name: Annotated[str | None, Argument(help="The instance's name")] = None
    file: Annotated[Path | None, Option("--file", "-f", help="A request in YAML or JSON; options override it")] = None
    cpus: Annotated[
        int | None, Option(help="vCPUs. Defaults with --image: 1, 1G of memory, the image's disk; with --cdrom: 1, 2G")
    ] = None
    memory: Annotated[int | None, MEMORY] = None
    disk: Annotated[int | None, DISK] = None
    max_cpus: Annotated[int | None, Option(help="Allow a resize to add vCPUs live, up to this number")] = None
    max_memory: Annotated[int | None, MAX_MEMORY] = None
    image: Annotated[str | None, Option(help="The image to boot from; see `fleet image list`")] = None
    cdrom: Annotated[list[str] | None, Option(metavar="ISO", help=CDROM_HELP, autocompletion=images)] = None
    seed: Annotated[
        bool | None, Option("--seed/--no-seed", help="Settings for cloud-init; default: for Linux from an image")
    ] = None
    snapshot: Annotated[
        str | None, Option(help="Start with this snapshot's disks, by default in its size", autocompletion=snapshots)
    ] = None
    snapshot_every: Annotated[int | None, duration_option("Take a snapshot this often, such as 24h")] = None
    snapshot_keep: Annotated[int | None, Option(min=1, help="Keep this many scheduled snapshots; default: 7")] = None
    snapshot_policy: Annotated[PolicyUse | None, Option(help="off: no snapshot policy covers it")] = None
    ssh_key: Annotated[list[str] | None, Option(metavar="FILE|KEY", help="A public key for login; repeatable")] = None
    user_data: Annotated[str | None, Option(metavar="FILE", help="User data for cloud-init, at most 64 KiB")] = None
    network: Annotated[list[str] | None, Option(metavar="NAME[,K=V]", help=NETWORK_HELP)] = None
    tag: Annotated[list[str] | None, Option(metavar="K[=V]", help="A tag for the instance; repeatable")] = None
    notes: Annotated[str | None, Option(metavar="TEXT", help="Free text, which may have several lines")] = None


@dataclass(frozen=True, kw_only=True)
class InstanceOptions(RateOptions, ConstraintOptions, VirtualHardwareOptions, GuestOptions):
    node: Annotated[str | None, node_option("Only on this node")] = None
    affinity: Annotated[str | None, Option(metavar="FILE|JSON", help="Tags that neighbours must or should have")] = None
    rules: Annotated[str | None, Option(metavar="FILE|JSON", help="Rules on node labels and neighbours' tags")] = None
    strategy: Annotated[str | None, Option(help="How to rank the nodes that fit", autocompletion=strategies)] = None
    sleep_after: Annotated[int | None, duration_option("Sleep after this idle time, such as 30min")] = None
    restart: Annotated[RestartPolicy | None, Option(help="After a crash or a panic; default: DEFAULT_RESTART")] = None
    shutdown_timeout: Annotated[int | None, duration_option("Its time to shut down; default: 60s, at most 1h")] = None
    wait_for_capacity: Annotated[int | None, duration_option("If no node has room, stay pending for this long")] = None
    stopped: Annotated[bool | None, Option("--stopped", help="Do not boot the guest before a start")] = None
    external: Annotated[bool | None, Option("--external", help="Only reserve capacity; create no guest")] = None

    def sized_body(self, cli: CliContext) -> dict[str, Any]:
        """Return `body`, with the size of its snapshot's instance or the disk of its image by default."""
        body = self.body(lambda image: _min_disk_gb(cli, image))
        if "/" in str(body.get("name")):
            body["namespace"], body["name"] = split(str(body["name"]), body.get("namespace"))
        if not body.get("snapshot"):
            return body
        namespace = body.get("namespace") or cli.namespace
        owner, body["snapshot"] = split(str(body["snapshot"]))
        if owner not in {None, namespace}:
            raise Misused("an instance cannot use a snapshot of another namespace", f"give --namespace {owner}")
        snapshot = find_snapshot(cli, body["snapshot"], namespace)
        return {name: snapshot[name] for name in IMAGE_DEFAULTS} | body

    def body(self, min_disk_of: Callable[[object], int] = lambda _image: 0) -> dict[str, Any]:
        """Return the body of `POST /instances`."""
        from fleet.cli.instances.request_file import read_json_option, read_request, read_ssh_keys, read_user_data

        given = without_none(**asdict(self))
        body = read_request(given.pop("file")) if self.file else {}
        for name in given.keys() & {"affinity", "rules"}:
            given[name] = read_json_option(given[name], f"--{name}")
        for name in given.keys() & {"tag", "label"}:
            given[name] = pairs(given[name], f"--{name}", value_optional=name == "tag")
        if self.user_data is not None:
            given["user_data"] = read_user_data(self.user_data)
        if self.ssh_key:
            given["ssh_key"] = list(dict.fromkeys(key for source in self.ssh_key for key in read_ssh_keys(source)))
        body |= resource_fields(given.pop("resource", None), API_NAMES["resource"])
        merge_options(body, {name: given.pop(name) for name in (*VIRTUAL_HARDWARE_OPTIONS, "seed") if name in given})
        if "data_disk" in given:
            has_snapshot = self.snapshot or body.get("snapshot")
            given["data_disk"] = option_disks(given["data_disk"], need_sizes=not has_snapshot)
        if "network" in given:
            body.pop("fixed_addresses", None)  # they belong to the file's networks
            try:
                body |= network_fields(given.pop("network"))
            except ValueError as error:
                raise Misused(f"--network: {error}") from None
        for name, value in without_none(**given).items():  # A JSON file may hold null.
            section = body.setdefault("placement", {}) if name in {"node", "label"} else body
            section[API_NAMES.get(name, name)] = value
        for name in ("dedicated", "huge_pages_mb", "data_disks", "cdroms", "virtual_hardware", "notes"):
            if not body.get(name):  # a file may leave these blank, and the API refuses null
                body.pop(name, None)
        if body.get("snapshot"):
            return body
        if body.get("image"):
            if "disk_gb" not in body and not body.get("external"):
                body["disk_gb"] = max(IMAGE_DEFAULTS["disk_gb"], min_disk_of(body["image"]))
            return IMAGE_DEFAULTS | body
        if body.get("cdroms"):
            if "disk_gb" not in body:
                raise Misused("missing: --disk, the size of the blank disk to install on", "for example --disk 20G")
            return INSTALLER_DEFAULTS | body
        missing = [f"--{name}" for name in ("cpus", "memory") if name not in given]
        if missing and not self.file:
            raise Misused(f"missing: {' and '.join(missing)}", "for example --cpus 2 --memory 4G --disk 20G")
        return body


@dataclass(frozen=True, kw_only=True)
class ExplainOptions(InstanceOptions):
    cpus: Annotated[Any, Option(parser=new_cpus, metavar="N", help="vCPUs; for a resize also a change: +2")] = None
    memory: Annotated[Any, NEW_MEMORY] = None
    disk: Annotated[Any, NEW_DISK] = None


def _min_disk_gb(cli: CliContext, image: object) -> int:
    """Simulated nodes take any text as an image, so one that is not registered is no error."""
    if not (isinstance(image, str) and is_label(image)):
        return 0
    try:
        return int(cli.api.get(f"/images/{image}")["min_disk_gb"])
    except NotFound:
        return 0


def explain(
    cli: CliContext,
    options: ExplainOptions,
    *,
    instance: Annotated[str | None, instance_option("An existing instance")] = None,
    reason: Annotated[str | None, Option(help="With --instance: resize, migrate or evacuate")] = None,
    destination: Annotated[list[str] | None, Option(help="An allowed target; repeatable", autocompletion=nodes)] = None,
    exit_code: ExitCode = False,
) -> None:
    """Show where an instance would be placed, and why not elsewhere. Changes nothing.

    With --instance, explain a resize (with the options of `fleet instance resize`) or a move (--node, --destination).
    """
    if instance is None:
        if reason is not None or destination:
            raise Misused("--reason and --destination apply to an existing instance: add --instance NAME")
        if any(isinstance(amount, Change) for amount in (options.cpus, options.memory, options.disk)):
            raise Misused("a size with + or - changes an existing instance: add --instance NAME --reason resize")
        body = options.sized_body(cli)
    else:
        if reason not in REASONS:
            raise Misused(f"--instance needs --reason {', '.join(REASONS)}{suggestion(reason or '', REASONS)}")
        given = without_none(**asdict(options))
        resource_options = given.pop("resource", None)
        if fixed := [f"--{name.replace('_', '-')}" for name in given if name not in CHANGEABLE]:
            raise Misused(f"{', '.join(fixed)}: cannot be changed for an existing instance")
        instance = resolve_instance(cli, instance)
        path = f"/instances/{instance}"
        resources = resized_resources(resource_options, lambda: cli.api.get(path))
        body = {API_NAMES.get(name, name): value for name, value in given.items()}
        body = absolute(body, lambda: target_size(cli.api.get(path)))
        body |= without_none(instance=instance, reason=reason, destinations=destination) | resources
    decision = cli.api.request("POST", "/placements/explain", body)
    print_explanation(cli.output, decision)
    if exit_code and (is_refused(decision) or decision.get("obstacle")):
        raise Exit(REFUSED)


def is_refused(decision: Mapping[str, Any]) -> bool:
    """A claim, the cluster or the failure reserve may refuse what fits on a node."""
    return decision["outcome"] == "refused" or bool((decision.get("charged_to") or {}).get("refuses"))


def print_explanation(output: Output, decision: Mapping[str, Any]) -> None:
    weights = decision["weights"]
    ranked = [{"place": at, "node": node, "weight": weights[node]} for at, node in enumerate(decision["ranked"], 1)]
    for warning in decision.get("warnings", ()):
        warn(warning)
    if output.is_json:
        output.json(decision)
    elif not output.is_human and decision["outcome"] == "refused":
        output.record({name: decision[name] for name in ("outcome", "code", "stage", "transient", "summary")})
    elif not output.is_human:
        output.listing(ranked, ("node", "weight"))
    elif output.is_brief and is_refused(decision):
        fits_a_node = decision["outcome"] != "refused"
        message = decision["charged_to"]["refuses"]["detail"] if fits_a_node else decision["summary"]
        output.text("\n".join(brief_lines(decision, message, output.width or 0)))
    else:
        output.text(decision["summary"], style="bold")
        if refusal := (decision.get("charged_to") or {}).get("refuses"):
            output.text(f"But {refusal['detail']} ({refusal['code']}).")
        print_remedies(output, decision)
        dropped = _dropped_nodes(decision) or [  # if nodes are hidden, a tenant gets only counts
            {"nodes": count, "stage": stage, "reason": reason}
            for stage, reasons in decision.get("counts", {}).items()
            for reason, count in reasons.items()
        ]
        for heading, rows in (("", ranked), ("\nNot on:", dropped)):
            if rows:
                output.text(heading)
                output.listing(rows[:EXPLAIN_ROWS_MAX], list(rows[0]))
            if len(rows) > EXPLAIN_ROWS_MAX:
                output.text(f"… and {len(rows) - EXPLAIN_ROWS_MAX} more; --json has them all")


def _dropped_nodes(decision: Mapping[str, Any]) -> list[dict[str, Any]]:
    """Return one row per node, with the first stage that drops it and, under `also`, the later ones."""
    rows: dict[str, dict[str, Any]] = {}
    for stage in decision["stages"]:
        for node, cause in stage["dropped"].items():
            if node in rows:
                rows[node]["also"].append(stage["name"])
                continue
            figures = {key: describe_rule(value) or value for key, value in cause.items()}
            reason = figures.pop("reason", "")
            rows[node] = {"node": node, "stage": stage["name"], "reason": reason, "figures": figures, "also": []}
    return list(rows.values())


def capacity(
    cli: CliContext,
    *,
    shape: Annotated[
        str | None, Option(metavar="CPUSxMEMORYxDISK", help="Such as 4x8Gx40G, or in MiB and GiB: 4x8192x40")
    ] = None,
    constraints: ConstraintOptions,
    network: Annotated[list[str] | None, Option(metavar="NAME", help="On this network; repeatable")] = None,
    survive: Annotated[str | None, Option(metavar="node|rack", help="Check a loss instead (admin only)")] = None,
    node: Annotated[str | None, node_option("With --survive: only the loss of this node, or of its rack")] = None,
    all_nodes: Annotated[bool, Option("--all", help="List all rows, not only the first 20")] = False,
) -> None:
    """Show how many more instances of one size fit, per node and in total, and what limits the number.

    The admin also sees which nodes AUTO_EVACUATE would not recover, and why; without options, only that.
    With --survive, show where each instance could restart after the loss of any one node or rack. Exit 1 if
    an instance would have no destination, or would lose data.
    """
    if survive is not None:
        if survive not in {"node", "rack"}:
            raise Misused(f"--survive {survive!r}: write node or rack{suggestion(survive, ('node', 'rack'))}")
        if shape is not None or network or constraints != ConstraintOptions():
            raise Misused("--survive checks the existing instances, so it takes no shape or constraints")
        show_survival(cli, survive, node, everything=all_nodes)
        return
    is_bare = shape is None and node is None and not network and constraints == ConstraintOptions()
    if is_bare and cli.is_admin:
        show_forecast(cli.output, read_forecast(cli), everything=all_nodes)
        return
    if shape is None or node is not None:
        problem = "--node requires --survive" if node else "missing: --shape or --survive"
        raise Misused(problem, "fleet capacity --help")
    query = asdict(constraints) | {"limit": 1000 if all_nodes else CAPACITY_ROWS_MAX}
    query["network"] = network
    query["dedicated"] = "true" if constraints.dedicated else None
    query["huge_pages_mb"] = query.pop("huge_pages") or None
    disks = option_disks(constraints.data_disk or [], need_sizes=True)
    unnamed = cli.api.new_disks_pool() if disks else DEFAULT_POOL
    query["data_disk"] = [f"{disk.get('pool', unnamed)}={disk['size_gb']}" for disk in disks]
    query["cpus"], query["memory_mb"], query["disk_gb"] = parse_sizes(shape, "--shape")
    result = cli.api.get("/placements/capacity", **query)
    while all_nodes and result["next_cursor"] is not None:
        page = cli.api.get("/placements/capacity", cursor=result["next_cursor"], **query)
        result = page | {"items": result["items"] + page["items"]}
    output = cli.output
    if output.is_json:
        output.json(result)
        return
    at_least = result.get("fits_at_least")
    bounds = "" if at_least is None else f"at least {at_least} and at most "
    output.text(f"{bounds}{result['fits']} more of {shape} fit", style="bold")
    _print_limit(output, result)
    output.text(f"{result['nodes_with_room']} of {result['nodes']} nodes have capacity")
    if result["items"] or not output.is_human:  # nodes may be hidden from tenants
        output.listing(result["items"], ("node", "fits", "binds", "reason"), title="nodes")
    if result["next_cursor"] is not None:
        output.text(f"… and {result['nodes'] - len(result['items'])} more nodes; --all shows them")
    if output.is_human and cli.is_admin:
        _print_recovery(cli, everything=all_nodes)


def _print_limit(output: Output, result: dict[str, Any]) -> None:
    account = result["charged_to"]
    limiter, _, dimension = (result["binds"] or "").partition(" ")
    counted = {*DIMENSIONS, *HARDWARE_LIMITS, *result.get("shape", {}).get("custom_resources", ())}
    if limiter == "failure_reserve":
        cause = f": limited by {noun_of(dimension)}" if dimension else ""
        output.text(f"the failure reserve (SURVIVE=node) allows no more than that{cause}")
    elif limiter == "range":
        output.text(f"{result['on_nodes']} on the nodes, but limited by the free addresses of network {dimension}")
    elif dimension == "unclaimed_memory_mb":
        output.text(
            "limited by the claim's and the unclaimed memory, which must cover the overcommit that locking loses"
        )
    elif account["fits"] is not None and account["fits"] < result["on_nodes"]:
        payer = PAYERS[account["payer"]]
        resource = "instances" if account["binds"] == "instances" else noun_of(account["binds"])
        output.text(f"{result['on_nodes']} on the nodes, but {payer} allows {account['fits']}: limited by {resource}")
    elif result["binds"] in counted or limiter.startswith(POOL_PREFIX):
        nodes = "nodes that have capacity" if 0 < result["nodes_with_room"] < result["nodes"] else "nodes"
        output.text(f"limited by {noun_of(result['binds'])} on most {nodes}")
    elif result["binds"]:
        in_words = f"most nodes {predicate(stage_words(result['binds']), count=2)}"
        output.text(in_words if output.is_brief else f"{result['binds']} excludes most nodes")


def _print_recovery(cli: CliContext, *, everything: bool) -> None:
    forecast = read_forecast(cli)
    if forecast["auto_evacuate"]:
        cli.output.text()
        print_obstacles(
            cli.output, forecast["items"], forecast["nodes"], forecast["age_seconds"], everything=everything
        )
