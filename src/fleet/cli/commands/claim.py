"""`fleet claim`. Its subcommand `exercise` is in `loadtest`."""

import contextlib
from collections.abc import Iterator, Mapping
from typing import Annotated, Any, Final

from typer import Argument, Option

from fleet.cli.capacity.resource_option import resource_fields, resource_limits_of, resource_option
from fleet.cli.commands.namespace import Namespace, namespace_path
from fleet.cli.instances.name_notes import namespace_suggestion
from fleet.cli.monitoring.event_text import EventOptions, show_events
from fleet.cli.outcome import CliRefusal, Misused
from fleet.cli.parsing.durations import duration_option, seconds_of
from fleet.cli.parsing.flags import CommandGroup
from fleet.cli.parsing.sizes import DISK, MEMORY, NEW_CPUS, NEW_DISK, NEW_MEMORY, InvalidValue, absolute
from fleet.cli.printing.output import Output, warn
from fleet.cli.printing.refusal_text import reworded
from fleet.cli.printing.sorting import SortOptions
from fleet.cli.session import CliContext, uuid_segment
from fleet.client import ApiError, ClientError, NotFound
from fleet.client.routes import without_none

app = CommandGroup()
FLAGS: Final = {"cpus": "--cpus", "memory_mb": "--memory", "disk_gb": "--disk"}
AMOUNTS: Final = tuple(f"{part}_{name}" for part in ("limit", "used") for name in FLAGS)
TIMES: Final = ("expires_at", "created_at", "updated_at", "namespace_deleted_at")
NEVER: Final = "never"
Uuid = Annotated[str | None, Argument(help="The claim's uuid")]


class _ResourceLimits(dict[str, int]):
    """A resource without a limit is unlimited, so there is nothing to add to."""

    def __missing__(self, name: str) -> int:
        raise Misused(f"the claim has no limit on {name} to change", f"set one with --resource {name}=N")


def _lifetime(text: str) -> int | str:
    if text.strip().lower() == NEVER:
        return NEVER
    try:
        return seconds_of(text)
    except InvalidValue as error:
        raise InvalidValue(f"{error.message}; or never") from None


EXPIRES_IN: Final = duration_option("The claim's lifetime from now, such as 30d or 1d12h, or never", _lifetime)


@app.command()
def create(
    cli: CliContext,
    namespace: Namespace,
    cpus: Annotated[int, Option(help="vCPUs")],
    memory: Annotated[int, MEMORY],
    disk: Annotated[int, DISK],
    *,
    expires_in: Annotated[Any, EXPIRES_IN],
    resource: Annotated[
        list[str] | None,
        resource_option("A limit on gpus, dedicated-cpus, huge-pages-mb, a custom resource or a pool: pool/bulk=500G"),
    ] = None,
) -> None:
    """Reserve capacity for a namespace. Its existing instances count against the claim."""
    body = {"limit_cpus": cpus, "limit_memory_mb": memory, "limit_disk_gb": disk, **_expiry(expires_in)}
    body |= resource_fields(resource, "limit_resources")
    with _with_hints(cli, namespace, None, body) as path:
        _print_claim(cli.output, cli.api.request("POST", path, body))


@app.command("list")
def list_claims(
    cli: CliContext, order: SortOptions, namespace: Annotated[str | None, Argument(help="Default: all")] = None
) -> None:
    """List claims by namespace, newest first, including expired claims and those of deleted namespaces."""
    claims = cli.api.get_all("/admin/claims") if namespace is None else _claims_of(cli, namespace)
    claims.sort(key=lambda claim: str(claim["namespace"]))
    if not cli.output.is_human:
        claims = order.ordered(cli.output, claims, ["namespace"])
        cli.output.listing(claims, ("uuid", "namespace", "state", "coverage_state", *AMOUNTS, *TIMES, "expired"))
        return
    for claim in claims:
        amounts = [(name, claim[f"used_{name}"], claim[f"limit_{name}"]) for name in FLAGS]
        claim.update({f"{name}_used/limit": f"{used}/{limit}" for name, used, limit in amounts})
        amounts += resource_limits_of(claim)
        claim["over"] = ", ".join(f"{name} +{used - limit}" for name, used, limit in amounts if used > limit)
        claim["expires_at"] = claim["expires_at"] or NEVER
        if claim["namespace_deleted_at"]:
            claim["namespace"] += " (deleted)"
    usage = (f"{name}_used/limit" for name in FLAGS)
    columns = ("uuid", "namespace", "coverage_state", *usage, "over", "expires_at", "expired")
    cli.output.listing(order.ordered(cli.output, claims, ["namespace"]), columns, title="claims")


@app.command()
def show(cli: CliContext, namespace: Namespace, uuid: Uuid = None) -> None:
    """Show the limits and usage of a claim, by default the active one."""
    with _with_hints(cli, namespace, uuid or _active(cli, namespace)) as path:
        _print_claim(cli.output, cli.api.get(path))


@app.command()
def update(
    cli: CliContext,
    namespace: Namespace,
    uuid: Uuid = None,
    *,
    cpus: Annotated[Any, NEW_CPUS] = None,
    memory: Annotated[Any, NEW_MEMORY] = None,
    disk: Annotated[Any, NEW_DISK] = None,
    expires_in: Annotated[Any, EXPIRES_IN] = None,
    resource: Annotated[
        list[str] | None, resource_option("A limit, or a change such as gpus=+1; NAME= removes it", signed=True)
    ] = None,
) -> None:
    """Resize or extend a claim, by default the active one. The given values change atomically."""
    body = without_none(limit_cpus=cpus, limit_memory_mb=memory, limit_disk_gb=disk) | _expiry(expires_in)
    if not body and not resource:
        raise Misused(
            "nothing to change", f"give at least one of {', '.join(FLAGS.values())}, --expires-in, --resource"
        )
    with _with_hints(cli, namespace, uuid or _active(cli, namespace), body) as path:
        body |= absolute(body, lambda: cli.api.get(path))  # in place, because the hints read it
        body |= resource_fields(
            resource,
            "limit_resources",
            removes=True,
            read_current=lambda: _ResourceLimits(cli.api.get(path)["limit_resources"]),
        )
        _print_claim(cli.output, cli.api.request("PUT", path, body))


@app.command()
def delete(cli: CliContext, namespace: Namespace, uuid: Uuid = None) -> None:
    """Delete a claim and release its capacity immediately. The uuid is required."""
    if uuid is None:
        claims = ", ".join(f"{claim['uuid']} ({claim['coverage_state']})" for claim in _claims_of(cli, namespace))
        raise Misused("missing: UUID", f"fleet claim delete {namespace} UUID; {namespace} has {claims or 'no claim'}")
    with _with_hints(cli, namespace, uuid) as path:
        deleted = cli.api.request("DELETE", path)
    cli.output.text(f"claim {deleted['uuid']} is deleted; it was:")
    _print_claim(cli.output, deleted)


@app.command()
def events(cli: CliContext, namespace: Namespace, options: EventOptions, uuid: Uuid = None) -> None:
    """Show the last 1000 events of a claim, by default the active one. The uuid of a deleted claim works too."""
    with _with_hints(cli, namespace, uuid or _active(cli, namespace)) as path:
        show_events(cli, path, options)


def _path(namespace: str, uuid: str | None = None) -> str:
    return f"{namespace_path(namespace)}/claims" + ("" if uuid is None else f"/{uuid_segment(uuid, 'claim')}")


def _expiry(expires_in: int | str | None) -> dict[str, Any]:
    if expires_in is None:
        return {}
    return {"expires_in_seconds": None if expires_in == NEVER else expires_in}


def _claims_of(cli: CliContext, namespace: str) -> list[Any]:
    with _with_hints(cli, namespace, None) as path:
        return cli.api.get_all(path)


def _active(cli: CliContext, namespace: str) -> str:
    """Return the uuid of the active claim. A namespace has at most one."""
    claims = _claims_of(cli, namespace)
    for claim in claims:
        if claim["coverage_state"] == "active":
            return str(claim["uuid"])
    expired = f", only expired ones: {', '.join(claim['uuid'] for claim in claims)}" if claims else ""
    detail = f"the namespace {namespace} has no active claim{expired}"
    raise CliRefusal({"code": "not_found", "detail": detail}, hints=[f"List them: fleet claim list {namespace}"])


def _print_claim(output: Output, claim: Mapping[str, Any]) -> None:
    for warning in claim["warnings"]:
        warn(warning)
    if not output.is_human:
        output.record(claim)
        return
    fields = {**claim, "expires_at": claim["expires_at"] or NEVER}
    fields |= dict.fromkeys(("warnings", "limit_resources", "used_resources"))
    output.record({name: value for name, value in fields.items() if name not in AMOUNTS and value is not None})
    rows = [{"dimension": name, "limit": claim[f"limit_{name}"], "used": claim[f"used_{name}"]} for name in FLAGS]
    rows += [{"dimension": name, "limit": limit, "used": used} for name, used, limit in resource_limits_of(claim)]
    if claim["coverage_state"] == "active":
        for row in rows:
            row.update(left=max(0, row["limit"] - row["used"]), over=max(0, row["used"] - row["limit"]))
    output.text()
    output.listing(rows, ("dimension", "limit", "used", "left", "over"))
    if claim["coverage_state"] == "expired":
        output.text("It has expired and reserves no capacity.", style="bold red")
    elif claim["expired"]:
        output.text(
            "It has expired and limits nothing. The next reconcile pass releases its capacity.", style="bold red"
        )


@contextlib.contextmanager
def _with_hints(cli: CliContext, namespace: str, uuid: str | None, body: Any = None) -> Iterator[str]:
    """Yield the claim's path, and add hints to a refusal in the block."""
    try:
        yield _path(namespace, uuid)
    except ApiError as error:
        refusal = reworded(error)
        suggestion = namespace_suggestion(cli, namespace) if isinstance(error, NotFound) else ""
        hints = refusal.hints or tuple(_hints(cli, refusal.document, namespace, uuid, body))
        raise CliRefusal(refusal.document, message=f"{refusal}{suggestion}", hints=hints) from None


def _hints(cli: CliContext, problem: Mapping[str, Any], namespace: str, uuid: str | None, body: Any) -> Iterator[str]:
    exceeded = {figures["dimension"]: figures for figures in problem.get("dimensions") or [] if figures["exceeded"]}
    flags = []
    match problem.get("code"):
        case "claim_capacity":
            for name, figures in exceeded.items():
                current = body.get(f"limit_{name}", 0) - int(figures["requested"])
                flags.append(f"{FLAGS[name]} {current + max(0, int(figures['limit']) - int(figures['used']))}")
                if current > 0:
                    yield f"Only the increase is requested: {FLAGS[name]} {body[f'limit_{name}']}, from {current}."
            yield f"The largest it may be now: {' '.join(flags)}."
            yield "Or shrink another claim (`fleet claim list`), delete instances or add nodes; see `fleet resources`."
        case "claim_below_usage":
            claim = {}
            with contextlib.suppress(ClientError):
                claim = cli.api.get(_path(namespace, uuid))
            for name, figures in exceeded.items():
                used = int(figures["used"])  # A claim that is already exceeded may keep its limit.
                if name in FLAGS:
                    flags.append(f"{FLAGS[name]} {min(used, claim.get(f'limit_{name}', used))}")
                else:
                    flags.append(f"--resource {name}={min(used, claim.get('limit_resources', {}).get(name, used))}")
            yield f"The smallest it may be now: {' '.join(flags)}."
            yield f"Or delete instances of {namespace} first."
        case "claim_exists":
            existing = f"{namespace} {problem.get('claim', 'UUID')}"
            yield f"Show it: fleet claim show {existing}"
            yield f"Change it: fleet claim update {existing} --cpus … --memory … --disk … --expires-in …"
            yield f"Or replace it: fleet claim delete {existing}, then create again."
        case "claim_not_active":
            yield f"Replace it: fleet claim delete {namespace} {uuid}, then fleet claim create {namespace} …"
        case "not_found":
            yield f"List them: fleet claim list {namespace}; fleet namespace list"
