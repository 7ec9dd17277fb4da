"""`fleet instance`."""

import contextlib
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from functools import partial
from typing import TYPE_CHECKING, Annotated, Any, Final

from typer import Argument, Exit, Option

from fleet.cli.capacity.resource_option import resized_resources, resource_option
from fleet.cli.commands.cdrom import BootDevice
from fleet.cli.commands.cdrom import app as cdrom_commands
from fleet.cli.commands.disk import app as disk_commands
from fleet.cli.commands.instance_import import IMPORT_EXAMPLES, import_instance
from fleet.cli.commands.instance_reading import Instance, list_instances, show
from fleet.cli.commands.placement import DEDICATED, InstanceOptions, is_refused, print_explanation
from fleet.cli.commands.recreate import recreate
from fleet.cli.commands.screenshot import KEYS_EXAMPLES, keys, screenshot
from fleet.cli.commands.ssh import ssh
from fleet.cli.completion import completion
from fleet.cli.console.console_log import print_log
from fleet.cli.console.escape_key import DEFAULT_ESCAPE, parse_escape_key
from fleet.cli.instances.data_loss import Yes, confirm_deletes, confirm_fewer_snapshots, must_ask
from fleet.cli.instances.group_create import GroupOptions, create_group, preview_group
from fleet.cli.instances.instance_text import print_instance, print_login, print_screen, warn_if_moved_to_simulated
from fleet.cli.instances.names import instance_path, resolve_instance, resolve_source
from fleet.cli.instances.pending import follow_pending, follow_room
from fleet.cli.instances.resize_text import describe_planned_resize, describe_resize, target_size
from fleet.cli.instances.several_results import Failure, print_results
from fleet.cli.instances.tag_selection import Tagged, TagOptions, confirm_delete
from fleet.cli.instances.update_options import UpdateOptions
from fleet.cli.instances.virtual_hardware import lacks_seed
from fleet.cli.monitoring.event_text import EventOptions, show_events
from fleet.cli.networks.network_option import merged
from fleet.cli.nodes import node_scope
from fleet.cli.operations.waiting import WAIT_SECONDS, WaitOptions, await_address, wait_for
from fleet.cli.outcome import REFUSED, CliRefusal, Misused
from fleet.cli.parsing.dry_run import ExitCode, require_dry_run
from fleet.cli.parsing.durations import duration_option
from fleet.cli.parsing.flags import CommandGroup
from fleet.cli.parsing.sizes import NEW_CPUS, NEW_DISK, NEW_MEMORY, PAGE_SIZE, absolute, warn_of_little_memory
from fleet.cli.printing.output import note, warn
from fleet.cli.printing.question import agrees
from fleet.cli.printing.refusal_text import REFUSALS, room_lines
from fleet.cli.session import CliContext
from fleet.client import ApiError, ClientError, UnexpectedResponse, goals
from fleet.client.routes import segment, without_none
from fleet.model.lifecycle import PAUSED, SLEEPING, InstanceState
from fleet.names import qualified

if TYPE_CHECKING:
    from fleet.client import Instance as InstanceRecord

app = CommandGroup()
app.add_typer(cdrom_commands, name="cdrom", help="Insert and eject the CD-ROMs of an instance.")
app.add_typer(disk_commands, name="disk", help="List, add, grow and remove the data disks of an instance.")
EXAMPLES: Final = """Examples:

\b
  fleet instance create web --image debian-12 --cpus 2 --memory 2G --disk 20G --ssh-key ~/.ssh/id_ed25519.pub --wait
  fleet instance create box --cdrom debian-netinst --disk 20G --firmware uefi
  fleet instance create db --cpus 4 --memory 8G --disk 100G --label disk=ssd --tag role=db
  fleet instance create files --image debian-12 --data-disk data,size=100G,pool=bulk
  fleet instance create fast --cpus 8 --memory 32G --dedicated --huge-pages 1G --resource nvme=1
  fleet instance create web --image debian-12 --count 3 --apart node
  fleet instance create --file web.yaml --node host-a
  fleet instance create big --cpus 64 --memory 256G --dry-run
"""
INSTANCES: Final = Argument(help="Each is [NAMESPACE/]NAME, or a uuid", autocompletion=completion.instances)
Instances = Annotated[list[str], INSTANCES]
OptionalInstances = Annotated[list[str] | None, INSTANCES]


@dataclass(frozen=True, slots=True, kw_only=True)
class CreateWaitOptions(WaitOptions):
    wait_for_address: Annotated[
        bool, Option("--wait-for-address", help="Like --wait, and until its IP address is known")
    ] = False

    def __post_init__(self) -> None:
        if self.wait_seconds and not (self.wait or self.wait_for_address):
            raise Misused("--wait-seconds requires --wait or --wait-for-address")


@dataclass(frozen=True, slots=True, kw_only=True)
class ResizeOptions:
    cpus: Annotated[Any, NEW_CPUS] = None
    memory: Annotated[Any, NEW_MEMORY] = None
    disk: Annotated[Any, NEW_DISK] = None
    resource: Annotated[
        list[str] | None,
        resource_option(
            "The new amount of a custom resource, or a change such as licence=+1; 0 removes it", signed=True
        ),
    ] = None
    dedicated: Annotated[bool | None, DEDICATED] = None
    huge_pages: Annotated[int | None, PAGE_SIZE] = None
    reboot: Annotated[bool, Option("--reboot", help="Wait, and reboot the guest if a part cannot apply live")] = False
    deadline: Annotated[int | None, duration_option("Give up after this time; default: 10min, longer to migrate")] = (
        None
    )


@app.command(epilog=EXAMPLES)
def create(
    cli: CliContext,
    options: InstanceOptions,
    group: GroupOptions,
    waiting: CreateWaitOptions,
    *,
    dry_run: Annotated[bool, Option("--dry-run", help="Only show where it would be placed, and why")] = False,
    exit_code: ExitCode = False,
    make_room: Annotated[bool, Option("--make-room", help="Move other instances if it needs room (admin)")] = False,
) -> None:
    """Create an instance on the best node with enough capacity."""
    require_dry_run(exit_code=exit_code, dry_run=dry_run)
    body = options.sized_body(cli) | ({"make_room": True} if make_room else {})
    if not body.get("external"):
        warn_of_little_memory(body.get("memory_mb"))
    if waiting.wait_for_address:
        if body.get("external"):
            raise Misused("--wait-for-address cannot be combined with --external: fleet sees no guest")
        if body.get("stopped"):
            raise Misused("--wait-for-address cannot be combined with --stopped: the guest does not boot")
        waiting = replace(waiting, wait=True)
    if body.get("snapshot") or body.get("cdroms"):
        waiting = waiting.for_a_disk()
    placement = body.get("placement")
    pin = placement.get("node") if isinstance(placement, Mapping) else None
    if (node := node_scope.load(cli)) and not pin:
        hint = f"pass --host {node} to pin it"
        note(f'create is orchestrator-scheduled; the active host "{node}" does not pin placement ({hint})')
    if group.count is not None and dry_run:
        preview_group(cli, group.body(body), exit_code=exit_code)
    elif group.count is not None:
        create_group(cli, group.body(body), waiting, for_address=waiting.wait_for_address)
    elif dry_run:
        _preview_create(cli, body, exit_code=exit_code)
    else:
        _create_one(cli, body, waiting, pin)


def _create_one(cli: CliContext, body: dict[str, Any], waiting: CreateWaitOptions, pin: str | None) -> None:
    try:
        created = cli.api.request("POST", "/instances", body)
    except ApiError as refusal:
        if cli.api.fetch_remedies(refusal) and refusal.problem.get("transient"):
            with contextlib.suppress(ClientError, KeyError):
                refusal.problem["make_room"] = cli.api.request("POST", "/placements/explain", body)["make_room"]
        raise
    _warn(cli, created)
    first_node = created["node"]
    if created.get("task_id"):
        follow_room(cli, created["task_id"], wait=waiting.wait, must_succeed=not body.get("wait_for_capacity_seconds"))
    if created["state"] == "pending":
        seconds = waiting.wait_seconds or body.get("wait_for_capacity_seconds", 0) + WAIT_SECONDS
        created = follow_pending(cli, created, seconds if waiting.wait else None)
    instance = created
    if waiting.wait:
        instance = wait_for(cli, body.get("name", created["uuid"]), created, waiting, goals.require_created)
        warn_if_moved_to_simulated(cli, instance, first_node)
    if waiting.wait_for_address:
        reached = await_address(cli, instance, waiting)
        instance = reached.raw
        created["addresses"] = reached.known_addresses
    cli.output.record(created | {"node": instance["node"], "state": instance["state"]})
    if pin and not cli.output.is_json:
        note(f"--node pins the instance to {pin}: a drain or a maintenance moves it only with --ignore-pins")
    if waiting.wait:
        print_login(cli, instance, is_booting=True)
    elif body.get("cdroms") or lacks_seed(body.get("virtual_hardware") or {}):
        print_screen(cli, created, "Once the guest runs, use its screen.")


app.command("list")(list_instances)
app.command()(show)
app.command()(ssh)


@app.command()
def update(
    cli: CliContext,
    instance: Instance,
    options: UpdateOptions,
    *,
    force: Annotated[bool, Option("--force", help="Go ahead even if it breaks a constraint")] = False,
    dry_run: Annotated[bool, Option("--dry-run", help="Only check it, and show the result")] = False,
    exit_code: ExitCode = False,
    yes: Yes = False,
) -> None:
    """Change its name, notes, tags, constraints, protection, restart policy, devices, networks or limits (admin)."""
    require_dry_run(exit_code=exit_code, dry_run=dry_run)
    body = options.body()
    keep = body.get("snapshot_keep")
    path = instance_path(cli, instance)
    if keep and not dry_run and must_ask(yes=yes):
        found = cli.api.get(path)
        if keep < found["snapshot_keep"]:
            confirm_fewer_snapshots(qualified(found["namespace"], found["name"]), keep)
    if options.tags_without_value:
        options.require_no_lost_value(cli.api.get(path)["tags"])
    if "fixed_addresses" in body:
        body["fixed_addresses"] = _with_present_names(cli, path, body["fixed_addresses"])
    answer = cli.api.request("PATCH", path, body | {"force": force, "dry_run": dry_run})
    _warn(cli, answer)
    print_instance(cli, answer)
    if dry_run:
        note("this is how it would be; a dry run changes nothing")


def _with_present_names(cli: CliContext, path: str, given: dict[str, Any]) -> dict[str, Any]:
    """The API replaces all that is named for a network."""
    present = cli.api.get(path)["fixed_addresses"]
    node_networks = cli.api.networks.node_networks() if present else {}
    return {name: merged(present.get(node_networks.get(name, name), {}), fixed) for name, fixed in given.items()}


@app.command()
def events(
    cli: CliContext,
    instance: Instance,
    options: EventOptions,
    why: Annotated[bool, Option("--why", help="Only explain how affinity affected the placement")] = False,
    expected: Annotated[str | None, Option(help="With --why: expected node", autocompletion=completion.nodes)] = None,
) -> None:
    """Show the last 1000 events of an instance. --verbose adds the routine ones, and the stored fields."""
    if why and options != EventOptions():
        raise Misused("--why cannot be combined with event filters")
    if expected is not None and not why:
        raise Misused("--expected requires --why")
    if not why:
        show_events(cli, instance_path(cli, instance), options)
        return
    explanation = cli.api.get(f"{instance_path(cli, instance)}/why", expected=expected)
    if cli.output.is_human:
        cli.output.text("\n".join(explanation["sentences"]))
    else:
        cli.output.record(explanation)


@app.command()
def delete(
    cli: CliContext,
    *,
    instances: OptionalInstances = None,
    tags: TagOptions,
    yes: Annotated[bool, Option("--yes", help="Do not ask; with --tag, required without a terminal")] = False,
    waiting: WaitOptions,
    delete_disks: Annotated[bool, Option("--delete-disks", help="Also delete the disks of adopted guests")] = False,
) -> None:
    """Delete instances and their disks. The capacity is released when the node has finished."""
    tagged = tags.select(cli, has_names=bool(instances), with_deleting=True)
    if tagged and not yes:
        confirm_delete(cli, tagged)
    asks = not tagged and must_ask(yes=yes)
    _change(
        cli,
        instances or tagged,
        waiting,
        "?delete_disks=true" if delete_disks else "",
        goal=goals.require_deleted,
        method="DELETE",
        confirm=partial(confirm_deletes, cli, with_adopted_disks=delete_disks) if asks else None,
    )


@app.command()
def adopt(
    cli: CliContext,
    node: Annotated[str, Argument(help="The node that has the guest", autocompletion=completion.nodes)],
    domain: Annotated[str, Argument(help="The domain's name or uuid, as virsh lists it")],
    name: Annotated[str | None, Option(help="The instance's name; default: the domain's")] = None,
    namespace: Annotated[str | None, Option(help="The instance's namespace; default: system")] = None,
) -> None:
    """Take over a guest that fleet did not create, without interrupting it (admin only)."""
    body = {"domain": domain, "name": name, "namespace": namespace}
    adopted = cli.api.request("POST", f"/nodes/{segment(node)}/adopt", body)
    _warn(cli, adopted)
    cli.output.record(adopted)


@app.command()
def start(
    cli: CliContext,
    *,
    instances: OptionalInstances = None,
    tags: TagOptions,
    waiting: WaitOptions,
    boot: Annotated[
        BootDevice | None, Option(help="cdrom: try drive 1 first, once; the next reboot begins with the disk")
    ] = None,
    new_tpm: Annotated[
        bool, Option("--new-tpm", help="If the state of its TPM is missing, make a new TPM, without the secrets")
    ] = False,
) -> None:
    """Start stopped instances, restore sleeping ones, and resume paused ones."""
    tagged = tags.select(cli, has_names=bool(instances))
    body = without_none(boot=boot, new_tpm=new_tpm or None)
    _change(cli, instances or tagged, waiting, "/start", body or None, goal=goals.require_running)


@app.command()
def stop(
    cli: CliContext,
    *,
    instances: OptionalInstances = None,
    tags: TagOptions,
    waiting: WaitOptions,
    force: Annotated[bool, Option("--force", help="Power off immediately")] = False,
    shutdown_timeout: Annotated[int | None, duration_option("Overrides their shutdown timeout; at most 1h")] = None,
) -> None:
    """Shut instances down. They keep their capacity and disks. One that misses its shutdown timeout runs on."""
    body = without_none(force=force or None, shutdown_seconds=shutdown_timeout)
    tagged = tags.select(cli, has_names=bool(instances))
    _change(cli, instances or tagged, waiting, "/stop", body or None, goal=goals.require_stopped)


@app.command()
def reboot(
    cli: CliContext,
    instances: Instances,
    waiting: WaitOptions,
    hard: Annotated[
        bool, Option("--hard", "--force", help="Power off immediately, then start; unsaved data is lost")
    ] = False,
) -> None:
    """Restart running instances. A guest that does not shut down within its shutdown timeout runs on."""
    body = {"hard": True} if hard else None
    _change(cli, instances, waiting, "/reboot", body, goal=goals.require_running)


@app.command()
def rescue(
    cli: CliContext,
    instance: Instance,
    waiting: WaitOptions,
    image: Annotated[
        str, Option(help="The rescue system; it may be the guest's own image", autocompletion=completion.images)
    ],
    ssh_key: Annotated[
        list[str] | None, Option(metavar="FILE|KEY", help="A public key for login; repeatable. Default: the instance's")
    ] = None,
) -> None:
    """Boot a stopped instance from a temporary disk, with its own disks beside it. A stop ends the rescue."""
    from fleet.cli.instances.request_file import read_ssh_keys

    keys = [key for source in ssh_key or () for key in read_ssh_keys(source)]
    body = {"image": image, "ssh_keys": keys}
    _change(cli, [instance], waiting.for_a_disk(), "/rescue", body, goal=goals.require_rescue)


@app.command()
def restore(
    cli: CliContext,
    instance: Instance,
    waiting: WaitOptions,
    snapshot: Annotated[str, Option(help="[NAMESPACE/]NAME, or a uuid", autocompletion=completion.snapshots)],
    yes: Yes = False,
    disk: Annotated[
        list[str] | None, Option(metavar="NAME", help="Restore only this disk; repeatable. The root disk is `root`")
    ] = None,
) -> None:
    """Give a stopped instance the disks of a snapshot, and discard its saved memory. Its other disks stay."""
    resolved = resolve_instance(cli, instance)
    snapshot = resolve_source(cli, snapshot)
    if must_ask(yes=yes):
        target = cli.api.instances.get(resolved)
        resolved = target.uuid
        snapshot = _confirmed_snapshot(cli, target, snapshot, disk)
    body = {"snapshot": snapshot, "disks": disk or None}
    try:
        _change(cli, [resolved], waiting.for_a_disk(), "/restore", body)
    except ApiError as refusal:
        cli.api.fetch_remedies(refusal)
        raise


app.command()(recreate)
app.command("import", epilog=IMPORT_EXAMPLES)(import_instance)


def _confirmed_snapshot(cli: CliContext, target: "InstanceRecord", snapshot: str, disks: list[str] | None) -> str:
    """Return the snapshot's uuid, because its name may pass to another snapshot while the user thinks."""
    found = cli.api.snapshots.get(snapshot, namespace=target.namespace)
    full_name = qualified(target.namespace, target.name)
    hint = ""
    if found.living_instance_uuid != target.uuid:
        other = f"taken of another instance, {found.instance_name} ({found.instance_uuid})"
        warn(f"snapshot {found.name} was {'imported' if found.imported else other}")
        hint = f"its own snapshots: fleet snapshot list --instance {target.uuid}"
    which = ", ".join(disks) if disks else "that the snapshot holds"
    if not agrees(f"{full_name} will lose all data on the disks {which}. Replace them?"):
        raise Misused("nothing was changed", hint)
    return found.uuid


@app.command("console")
def show_console(
    cli: CliContext,
    instance: Instance,
    follow: Annotated[bool, Option("--follow", "-f", help="Keep printing new output until Ctrl-C")] = False,
    attach: Annotated[bool, Option("--attach", help="Connect the terminal to the serial port; Ctrl-] ends it")] = False,
    escape: Annotated[
        str | None, Option(metavar="KEY", help="The key that ends --attach in place of Ctrl-], such as ctrl-x")
    ] = None,
) -> None:
    """Print the guest's serial console. Escape sequences are removed for a terminal, but not for a file or pipe."""
    if attach and (follow or cli.output.is_json):
        raise Misused("--attach cannot be combined with --follow or --json")
    if escape is not None and not attach:
        raise Misused("--escape requires --attach")
    escape_key = DEFAULT_ESCAPE if escape is None else parse_escape_key(escape)
    found = cli.api.get(instance_path(cli, instance))
    if attach:
        from fleet.cli.console.attach import attach_terminal  # the other commands start faster without `websockets`

        attach_terminal(cli, found, escape_key)
    else:
        print_log(cli, found, follow=follow)


app.command()(screenshot)
app.command(epilog=KEYS_EXAMPLES)(keys)


@app.command()
def screen(
    cli: CliContext,
    instance: Instance,
    port: Annotated[int | None, Option(min=1, max=65535, help="The loopback port; by default a free one")] = None,
) -> None:
    """Serve the guest's screen to a VNC viewer on this machine, with a one-time password."""
    from fleet.cli.console.screen import serve_screen  # the other commands start faster without `websockets`

    serve_screen(cli, cli.api.get(instance_path(cli, instance)), port or 0)


@app.command()
def migrate(
    cli: CliContext,
    instance: Instance,
    waiting: WaitOptions,
    *,
    to: Annotated[str | None, Option(help="The new node; default: the best", autocompletion=completion.nodes)] = None,
    bandwidth: Annotated[
        int | None, Option(min=0, metavar="MIB", help="MiB/s; 0: no limit; default: MIGRATION_BANDWIDTH_MB; admin only")
    ] = None,
    dry_run: Annotated[bool, Option("--dry-run", help="Only show the destination and the expected duration")] = False,
    exit_code: ExitCode = False,
) -> None:
    """Move an instance and its disks to another node. A running guest keeps running."""
    require_dry_run(exit_code=exit_code, dry_run=dry_run)
    body = without_none(node=to or None, bandwidth_mb=bandwidth)
    if dry_run:
        preview = cli.api.request("POST", f"{instance_path(cli, instance)}/migrate", {**body, "dry_run": True})
        _warn(cli, preview)
        cli.output.record(preview)
        return
    try:
        _change(
            cli, [instance], waiting.for_a_disk(), "/migrate", body, goal=partial(goals.require_node, node=to or None)
        )
    except ApiError as refusal:
        cli.api.fetch_remedies(refusal)
        raise


@app.command()
def resize(
    cli: CliContext,
    instance: Instance,
    options: ResizeOptions,
    waiting: WaitOptions,
    *,
    dry_run: Annotated[bool, Option("--dry-run", help="Only show where it would fit, and when it would apply")] = False,
    exit_code: ExitCode = False,
) -> None:
    """Change the size of an instance. It migrates if the increase does not fit on its node.

    A running guest grows live up to its --max-cpus and --max-memory, and shrinks live if it cooperates.
    Other changes apply at its next start or reboot. Stop a guest to change its cores, huge pages or devices.
    """
    require_dry_run(exit_code=exit_code, dry_run=dry_run)
    size = {"cpus": options.cpus, "memory_mb": options.memory, "disk_gb": options.disk}
    hardware = without_none(dedicated=options.dedicated, huge_pages_mb=options.huge_pages)
    if all(amount is None for amount in size.values()) and not options.resource and not hardware:
        raise Misused(
            "missing: --cpus, --memory or --disk", "for example --cpus 4 --memory 8G, or --resource licence=2"
        )
    path = instance_path(cli, instance)
    resources = resized_resources(options.resource, lambda: cli.api.get(path))
    size = absolute(size, lambda: target_size(cli.api.get(path)))
    warn_of_little_memory(size["memory_mb"])
    if dry_run:
        _preview_resize(cli, instance, cli.api.get(path), {**size, **resources, **hardware}, exit_code=exit_code)
        return
    body = {**size, **resources, **hardware, "deadline_seconds": options.deadline}
    try:
        answer = cli.api.request("POST", f"{path}/resize", body)
    except ApiError as refusal:
        cli.api.fetch_remedies(refusal)
        raise
    _warn(cli, answer)
    uuid = answer["operation_id"]
    if waits := waiting.wait or options.reboot:
        found = wait_for(cli, instance, answer, waiting.for_a_disk() if answer["migrates"] else waiting)
        answer["applies"] = "live" if found["state"] == "running" and not found["pending_resize"] else "next_start"
        if options.reboot and found["pending_resize"]:
            rebooting = cli.api.request("POST", f"/instances/{found['uuid']}/reboot")
            found = wait_for(cli, instance, rebooting, waiting, goals.require_new_size)
            answer |= without_none(power_cut=rebooting.get("power_cut"))
            answer["rebooted"] = True
        answer |= {name: found[name] for name in ("state", "node", "pending_resize")}
    if cli.output.is_human:
        # The API itself waits for a shrink.
        is_done = waits or not uuid or cli.api.get(f"/operations/{uuid}")["state"] == "done"
        cli.output.text(describe_resize(instance, answer, is_done=is_done, request=body))
    else:
        cli.output.record(answer)


@app.command()
def fork(
    cli: CliContext,
    instance: Instance,
    waiting: WaitOptions,
    name: Annotated[str | None, Option(help="The name of the copy; default: the source's name and -fork")] = None,
    force: Annotated[bool, Option("--force", help="Fork even if the node has no room (admin only; recorded)")] = False,
) -> None:
    """Start a new instance on the same node from a copy of an instance's disks. The source is not interrupted."""
    try:
        created = cli.api.request("POST", f"{instance_path(cli, instance)}/fork", {"name": name, "force": force})
    except ApiError as refusal:
        cli.api.fetch_remedies(refusal)
        raise
    copy = cli.api.get(f"/instances/{created['uuid']}")
    _warn(cli, created)
    if waiting.wait:
        copy = wait_for(cli, instance, created, waiting.for_a_disk(), goals.require_created)
    cli.output.record(created | {"name": copy["name"], "state": copy["state"]})
    print_login(cli, copy, is_booting=True)


def _preview_create(cli: CliContext, body: dict[str, Any], *, exit_code: bool) -> None:
    question = body | {"unique_name": True} if "name" in body else body
    explanation = cli.api.request("POST", "/placements/explain", question)
    room = explanation.get("make_room") if body.get("make_room") else None
    if room and cli.output.is_human:
        _warn(cli, explanation)
        cli.output.text("\n".join(room_lines("It fits, after fleet has moved these instances", room)))
    else:
        print_explanation(cli.output, explanation)
    if exit_code and is_refused(explanation) and not room:
        raise Exit(REFUSED)


def _preview_resize(
    cli: CliContext, name: str, instance: Mapping[str, Any], change: Mapping[str, Any], *, exit_code: bool
) -> None:
    body = {"instance": instance["uuid"], "reason": "resize", **without_none(**change)}
    explanation = cli.api.request("POST", "/placements/explain", body)
    would_fail = is_refused(explanation) or explanation.get("obstacle")
    if would_fail or not cli.output.is_human:
        print_explanation(cli.output, explanation)
    else:
        _warn(cli, explanation)
        cli.output.text(describe_planned_resize(name, instance, change, explanation["ranked"]))
        if cli.output.is_verbose:
            cli.output.text()
            print_explanation(cli.output, explanation)
    if exit_code and would_fail:
        raise Exit(REFUSED)


def _warn(cli: CliContext, answer: dict[str, Any]) -> None:
    """Print an answer's warnings at once, before any wait. Only JSON output keeps them in the answer."""
    for warning in answer.get("warnings", ()):
        warn(warning)
    if not cli.output.is_json:
        answer.pop("warnings", None)


def _change(
    cli: CliContext,
    targets: list[str] | Tagged,
    waiting: WaitOptions,
    action: str,
    body: Any = None,
    *,
    goal: goals.Goal | None = None,
    method: str = "POST",
    confirm: Callable[[list[dict[str, Any]]], None] | None = None,
) -> None:
    """Apply one action to each instance. A refusal does not stop the others. `confirm` gets all that were found."""
    names = list(dict.fromkeys(targets))
    tagged = targets if isinstance(targets, Mapping) else {}
    paths = {}
    found = []
    accepted = {}
    errors: dict[str, Failure] = {}
    for name in names:  # all questions come before the first change
        try:
            path = instance_path(cli, tagged[name]["uuid"] if tagged else name)
            if confirm is not None:  # the name may pass to another instance while the user thinks
                found.append(cli.api.get(path))
                path = f"/instances/{found[-1]['uuid']}"
            paths[name] = path
        except (CliRefusal, ApiError, UnexpectedResponse) as error:
            errors[name] = error
    if confirm is not None:
        confirm(found)
    instance = None
    is_booting = False
    for name, path in paths.items():
        try:
            accepted[name] = cli.api.request(method, path + action, body)
            _warn(cli, accepted[name])
        except REFUSALS as error:
            errors[name] = error
    for name, response in accepted.items() if waiting.wait else ():
        try:
            waits_for_copy = method == "DELETE" and response.get("state") != InstanceState.DELETING
            instance = wait_for(cli, name, response, waiting.for_a_disk() if waits_for_copy else waiting, goal)
            was_off = response.get("state") not in {InstanceState.RUNNING, PAUSED, SLEEPING}
            is_booting = action == "/reboot" or (action == "/start" and was_off)
            response["state"] = instance["state"]
            if action == "/migrate":
                response["node"] = instance["node"]
        except (CliRefusal, *REFUSALS) as error:
            errors[name] = error
    if len(names) == 1 and not tagged:  # a script cannot know how many its tags select
        if errors:
            raise errors[names[0]]
        cli.output.record(accepted[names[0]])
        if instance:  # The forwarded port changes with each start.
            print_login(cli, instance, is_booting=is_booting)
        return
    print_results(cli.output, accepted, errors, ("uuid", "state", "operation_id"))
