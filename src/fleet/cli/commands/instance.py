"""`fleet instance`: instances and their guests. Each is named by its uuid, or by its name where no other has it."""

from __future__ import annotations

import contextlib
import sys
import time
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Annotated, Any, Final

import typer

from fleet.cli.caller import Unreachable
from fleet.cli.commands.asking import Asked, body_of, instance_path, shell_of, show_decision
from fleet.cli.durations import duration, written
from fleet.cli.event_text import Wanted, tell, youngest_events
from fleet.cli.flags import spread
from fleet.cli.outcome import REFUSED, Misused, Refused
from fleet.cli.output import Form, console, note, printable, without_commands
from fleet.cli.session import CliContext, segment
from fleet.cli.typed_values import Commands

app = typer.Typer(cls=Commands, help="Create instances, look at them, and run them.", no_args_is_help=True)

COLUMNS: Final = ("uuid", "name", "namespace", "state", "node", "cpus", "memory_mb", "disk_gb", "created_at")
POLL_SECONDS: Final = 0.25
WAIT_SECONDS: Final = 300
WAIT_SECONDS_MAX: Final = 86_400
INTERRUPTED: Final = 130
CONSOLE_BYTES: Final = 262_144
FOLLOW_SECONDS: Final = 0.5
AWAY: Final = frozenset({"worker_unavailable", "queue_unavailable", "database_unavailable"})
"""What ends by itself while a console is followed."""
SSH_PORT: Final = "22"
EXAMPLES: Final = """Examples:

\b
  fleet instance create web --image debian-12 --cpus 2 --memory 2G --disk 20G --ssh-key ~/.ssh/id_ed25519.pub --wait
  fleet instance create db --cpus 4 --memory 8G --disk 100G --label disk=ssd --tag role=db
  fleet instance create --file web.yaml --node host-a
  fleet instance create big --cpus 64 --memory 256G --dry-run
"""
Instance = Annotated[str, typer.Argument(help="Its name, or its uuid")]
Instances = Annotated[list[str], typer.Argument(help="Their names, or their uuids")]


@dataclass(frozen=True, slots=True, kw_only=True)
class Waiting:
    """Whether and how long a command waits for the work that it asked for. A field's annotation is its flag."""

    wait: Annotated[bool, typer.Option("--wait", help="Wait until it is done, showing progress")] = False
    wait_seconds: Annotated[
        int | None,
        typer.Option(parser=duration, metavar="DURATION", help="With --wait: for at most so long; 5min when left out"),
    ] = None

    def __post_init__(self) -> None:
        """Refuse what cannot be meant."""
        if self.wait_seconds is None:
            return
        given = f"--wait-seconds {written(self.wait_seconds)}"
        if not self.wait:
            raise Misused("--wait-seconds goes with --wait", f"--wait {given}")
        if not 1 <= self.wait_seconds <= WAIT_SECONDS_MAX:
            raise Misused(f"{given}: at least 1s, at most {written(WAIT_SECONDS_MAX)}")


@app.command(epilog=EXAMPLES)
@spread
def create(
    ctx: typer.Context,
    asked: Asked,
    waiting: Waiting,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Only say where it would go and why")] = False,
) -> None:
    """Place a new instance: on the best node that has room for it."""
    shell = shell_of(ctx)
    body = body_of(asked)
    if dry_run:
        show_decision(shell, shell.call("POST", "/placements/explain", body))
        return
    try:
        made = shell.create("/instances", body)
    except Refused as no:
        raise _with_remedies(shell, no) from None
    if not waiting.wait:
        shell.output.record(made)
        return
    found = _wait_for(shell, body.get("name", made["uuid"]), made, waiting)
    shell.output.record({**made, "node": found["node"], "state": found["state"]})
    if body.get("ssh_keys") or body.get("user_data"):
        _tell_login(shell, found)


def _with_remedies(shell: CliContext, no: Refused) -> Refused:
    """Return a refusal with what would help; a service with too much to do leaves that to whoever asks again."""
    document = no.document
    if "remedies" not in document and document.get("decision_id"):
        with contextlib.suppress(Refused, Unreachable):
            record = shell.get(f"/decisions/{document['decision_id']}")["record"]
            document |= {"remedies": record["remedies"]} if "remedies" in record else {}
    return no


@app.command("list")
def list_instances(
    ctx: typer.Context,
    state: Annotated[str | None, typer.Option(help="Only in this state; `deleted` shows the deleted ones")] = None,
    node: Annotated[str | None, typer.Option(help="Only on this node")] = None,
    name: Annotated[str | None, typer.Option(help="Only of this name")] = None,
    namespace: Annotated[str | None, typer.Option(help="Only of this namespace")] = None,
    limit: Annotated[int | None, typer.Option(min=1, help="Only the first so many")] = None,
) -> None:
    """List instances, youngest first."""
    shell = shell_of(ctx)
    found = shell.pages("/instances", limit=limit, state=state, node=node, name=name, namespace=namespace)
    shell.output.listing(found, COLUMNS, title="instances")


@app.command()
def show(ctx: typer.Context, instance: Instance) -> None:
    """Show one instance, its address and its forwarded ports included."""
    shell = shell_of(ctx)
    found = shell.get(instance_path(instance))
    shell.output.record(found)
    _tell_login(shell, found)


@app.command()
@spread
def events(
    ctx: typer.Context,
    instance: Instance,
    *,
    why: Annotated[
        bool, typer.Option("--why", help="Only the answer: was affinity ignored, or was there no choice?")
    ] = False,
    expected: Annotated[
        str | None, typer.Option(metavar="NODE", help="With --why: the node that you expected it on")
    ] = None,
    wanted: Wanted,
) -> None:
    """Show what happened to an instance, oldest first, each stage of its placings included; --json has all figures."""
    shell = shell_of(ctx)
    path = instance_path(instance)
    query = wanted.query()
    if why and (query or wanted.limit is not None):
        raise Misused("--why goes with no choice of events", f"fleet instance events {instance} --why")
    if why:
        _tell_why(shell, path, expected)
        return
    if expected is not None:
        raise Misused("--expected goes with --why", f"fleet instance events {instance} --why --expected {expected}")
    tell(shell.output, youngest_events(shell, f"{path}/events", most=wanted.limit, **query))


def _tell_why(shell: CliContext, path: str, expected: str | None) -> None:
    """Print the answer, a sentence a line."""
    found = shell.get(f"{path}/why", expected=expected)
    if not shell.output.is_human:
        shell.output.record(found)
        return
    for sentence in found["sentences"]:
        shell.output.say(sentence)


@app.command()
@spread
def delete(
    ctx: typer.Context,
    instances: Instances,
    waiting: Waiting,
    delete_disks: Annotated[
        bool, typer.Option("--delete-disks", help="Also delete the disks of adopted guests, which are kept otherwise")
    ] = False,
) -> None:
    """Delete instances and their disks; their room is free again when their nodes have done it."""
    _change(ctx, instances, "DELETE", "?delete_disks=true" if delete_disks else "", None, waiting)


@app.command()
def adopt(
    ctx: typer.Context,
    node: Annotated[str, typer.Argument(help="The node that has the guest")],
    domain: Annotated[str, typer.Argument(help="The domain's name or uuid, as virsh lists it")],
    name: Annotated[str | None, typer.Option(help="The instance's name; default: the domain's")] = None,
    namespace: Annotated[str | None, typer.Option(help="The instance's namespace; default: system")] = None,
) -> None:
    """Take over a guest that fleet did not make, without interrupting it. Admin only."""
    shell = shell_of(ctx)
    body = {"domain": domain, "name": name, "namespace": namespace}
    shell.output.record(shell.call("POST", f"/nodes/{segment(node)}/adopt", body))


@app.command()
@spread
def start(ctx: typer.Context, instances: Instances, waiting: Waiting) -> None:
    """Start stopped instances."""
    _change(ctx, instances, "POST", "/start", None, waiting)


@app.command()
@spread
def stop(
    ctx: typer.Context,
    instances: Instances,
    waiting: Waiting,
    force: Annotated[bool, typer.Option("--force", help="At once, as if the power were cut")] = False,
) -> None:
    """Stop instances: their guests are asked, and switched off after 60 s. They keep their room and their disks."""
    _change(ctx, instances, "POST", "/stop", {"force": True} if force else None, waiting)


@app.command()
@spread
def reboot(ctx: typer.Context, instances: Instances, waiting: Waiting) -> None:
    """Restart the guests of running instances."""
    _change(ctx, instances, "POST", "/reboot", None, waiting)


@app.command("console")
def show_console(
    ctx: typer.Context,
    instance: Instance,
    follow: Annotated[bool, typer.Option("--follow", "-f", help="Go on with what comes, until Ctrl-C")] = False,
) -> None:
    """Print what the guest wrote to its console. A terminal gets its text alone, a file or a pipe gets all of it."""
    shell = shell_of(ctx)
    found = shell.get(instance_path(instance))
    if follow and found["state"] != "running":
        note(f"{found['name']} is {found['state']}; waiting for its next start")
    # By its uuid: another instance may get the name meanwhile.
    parts = _console_parts(shell, f"/instances/{found['uuid']}/console", follow=follow)
    if shell.output.form is Form.JSON:
        for part in parts if follow else [_joined(parts)]:
            shell.output.json(part)
        return
    texts = (part["content"] for part in parts)
    for text in without_commands(texts) if sys.stdout.isatty() else texts:
        sys.stdout.write(text)
        sys.stdout.flush()


def _joined(parts: Iterator[Mapping[str, Any]]) -> Mapping[str, Any]:
    found = list(parts)
    return {
        "content": "".join(part["content"] for part in found),
        "next_offset": found[-1]["next_offset"] if found else 0,
    }


def _console_parts(shell: CliContext, path: str, *, follow: bool) -> Iterator[Mapping[str, Any]]:
    """Yield the parts of a console's log up to its end, or with `follow` for ever."""
    offset, waits = 0, False
    while True:
        try:
            part = shell.get(path, offset=offset, limit=CONSOLE_BYTES)
        except Refused as no:
            if not follow or offset == 0 or no.document.get("code") not in AWAY:
                raise
            if not waits:
                note(f"{no}; waiting for it")
            waits = True
            time.sleep(FOLLOW_SECONDS)
            continue
        waits = False
        if part["content"]:
            yield part
        elif follow:
            time.sleep(FOLLOW_SECONDS)
        else:
            return
        offset = part["next_offset"]


@app.command()
@spread
def migrate(
    ctx: typer.Context,
    instance: Instance,
    waiting: Waiting,
    to: Annotated[
        str | None, typer.Option(metavar="NODE", help="The node to move to; the best one when left out")
    ] = None,
) -> None:
    """Move an instance to another node, with its disk; a running guest runs on meanwhile."""
    _change(ctx, [instance], "POST", "/migrate", {"node": to} if to else {}, waiting)


@app.command()
def resize(ctx: typer.Context, instance: Instance) -> None:
    """Give an instance another size (not supported yet)."""
    shell_of(ctx).call("POST", f"{instance_path(instance)}/resize", {})


@app.command()
def fork(ctx: typer.Context, instance: Instance) -> None:
    """Copy an instance on its node (not supported yet)."""
    shell_of(ctx).call("POST", f"{instance_path(instance)}/fork", {})


def _change(ctx: typer.Context, instances: list[str], method: str, verb: str, body: Any, waiting: Waiting) -> None:
    """Ask for the same change of each instance; a refused one keeps the others from nothing."""
    shell = shell_of(ctx)
    paths = {name: instance_path(name) for name in instances}
    answers: dict[str, dict[str, Any]] = {}
    refused: dict[str, Refused] = {}
    for name, path in paths.items():
        try:
            answers[name] = shell.call(method, path + verb, body)
        except Refused as no:
            refused[name] = no
    found: dict[str, Any] = {}
    for name, answer in answers.items() if waiting.wait else ():
        try:
            found = _wait_for(shell, name, answer, waiting)
            answers[name] = {**answer, "state": found["state"]}
            if verb == "/migrate":
                answers[name]["node"] = found["node"]
        except Refused as no:
            refused[name] = no
    if len(paths) == 1:
        if refused:
            raise refused[instances[0]]
        shell.output.record(answers[instances[0]])
        if found:  # its forwarded port is another one after a start
            _tell_login(shell, found)
        return
    done = [{"instance": name, **answer} for name, answer in answers.items() if name not in refused]
    if shell.output.form is Form.JSON:
        failed = [{"instance": name, **no.document} for name, no in refused.items()]
        shell.output.json({"items": done, "refused": failed})
        raise typer.Exit(REFUSED if refused else 0)
    if done:
        shell.output.listing(done, ("instance", "uuid", "state", "operation_id"))
    if refused:
        hints = dict.fromkeys(hint for no in refused.values() for hint in no.hints)
        [first, *_] = refused.values()
        raise Refused(
            first.document, told="\n".join(f"{name}: {no}" for name, no in refused.items()), hints=list(hints)
        )


def _wait_for(shell: CliContext, name: str, accepted: Mapping[str, Any], waiting: Waiting) -> dict[str, Any]:
    """Follow accepted work to its end, and return the instance as it is then.

    Raises:
        Refused: the work failed, or goes on after that time.
    """
    path, operation = f"/instances/{accepted['uuid']}", accepted["operation_id"]
    seconds = waiting.wait_seconds or WAIT_SECONDS
    deadline = time.monotonic() + seconds
    try:
        with console(error=True).status(f"waiting for {name}") as status:
            while operation is not None:
                work = shell.get(f"/operations/{operation}")
                if work["state"] == "done":
                    break
                if work["state"] in {"failed", "cancelled"}:
                    reason = work["error"] or work["state"]
                    raise Refused({"code": "failed", "detail": f"{work['kind']} of instance {name} failed: {reason}"})
                if time.monotonic() > deadline:
                    told = f"{work['kind']} of instance {name} is not done after {written(seconds)}; its work goes on"
                    raise Refused({"code": "timeout", "detail": told}, hints=[f"fleet operation show {operation}"])
                how_far = work["progress"] or ("waits for its node" if work["state"] == "pending" else "in progress")
                status.update(printable(f"{work['kind']} {name} on {work['node']}: {how_far}", keep=""))
                time.sleep(POLL_SECONDS)
            found: dict[str, Any] = shell.get(path)
            return found
    except KeyboardInterrupt:
        note(f"no longer waiting; the work goes on: fleet operation show {operation}")
        raise typer.Exit(INTERRUPTED) from None


def _tell_login(shell: CliContext, instance: Mapping[str, Any]) -> None:
    """Print the command that logs in to a running guest, if it can be reached."""
    if instance["state"] != "running":
        return
    address, _, port = str((instance.get("ports") or {}).get(SSH_PORT, "")).rpartition(":")
    if address:
        shell.output.say(f"\nLog in: ssh -p {port} root@{address.strip('[]')}")
    elif instance.get("addresses"):
        shell.output.say(f"\nLog in: ssh root@{instance['addresses'][0]}")
