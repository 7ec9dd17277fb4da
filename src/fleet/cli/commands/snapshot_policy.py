"""`fleet snapshot policy` and `fleet snapshot coverage`."""

from collections.abc import Mapping
from contextlib import suppress
from typing import Annotated, Any, Final

from typer import Option

from fleet.cli.instances.data_loss import Yes, confirm_fewer_snapshots, must_ask
from fleet.cli.instances.instance_history import minute_text
from fleet.cli.outcome import Misused
from fleet.cli.parsing.durations import duration_option
from fleet.cli.parsing.flags import CommandGroup
from fleet.cli.printing.output import note
from fleet.cli.printing.sorting import SortOptions, natural_key
from fleet.cli.session import CliContext
from fleet.client import NotFound
from fleet.client.routes import without_none
from fleet.model.base.timestamps import format_duration
from fleet.model.snapshots.snapshot_coverage import Cover, Coverage, PolicyException

app = CommandGroup()
ANY_TIME: Final = "any"
COLUMNS: Final = ("namespace", "every_seconds", "keep", "window", "zone", "exception")
HUMAN_COLUMNS: Final = ("for", "every", "keep", "window", "zone", "exception")
COVERAGE_COLUMNS: Final = ("name", "namespace", "coverage", "cover", "last_good", "taken_at", "exception")
DECIDE: Final = "the admin decides with `fleet snapshot exception accept` or `fleet snapshot exception end`"
Owner = Annotated[str | None, Option(help="Default: the cluster for the admin, and a tenant's own namespace")]


@app.command("set")
def set_policy(
    cli: CliContext,
    *,
    namespace: Owner = None,
    every: Annotated[int | None, duration_option("Take a snapshot of each instance this often, such as 24h")] = None,
    keep: Annotated[int | None, Option(min=1, help="Keep this many of each instance; at first 7")] = None,
    window: Annotated[
        str | None, Option(metavar="FROM-TO", help=f"When copies may begin, such as 01:00-05:00; or `{ANY_TIME}`")
    ] = None,
    zone: Annotated[str | None, Option(help="The window's time zone, such as Europe/Berlin; at first UTC")] = None,
    yes: Yes = False,
) -> None:
    """Take snapshots of all instances without a schedule of their own, also future ones.

    An option that is left out keeps its value. The cluster's policy is a minimum, which only the admin can go below.
    """
    body = without_none(every_seconds=every, keep=keep, window=window, zone=zone)
    if not body:
        raise Misused("missing: something to set", "for example --every 24h --keep 7 --window 01:00-05:00")
    if window == ANY_TIME:
        body["window"] = None
    if keep and must_ask(yes=yes):
        with suppress(NotFound):  # no policy has taken snapshots yet
            if keep < cli.api.get("/snapshot-policy", namespace=namespace)["keep"]:
                confirm_fewer_snapshots("each instance under this policy", keep)
    policy = cli.api.request("PATCH", "/snapshot-policy", body, query={"namespace": namespace})
    _show(cli, policy)
    if cli.output.is_human and policy["namespace"] is None:
        policies = cli.api.get_all("/snapshot-policies")
        if weaker := [one["namespace"] for one in policies if one["exception"] == PolicyException.UNDECIDED]:
            note(f"these namespaces have a weaker policy: {', '.join(weaker)}; {DECIDE}")


@app.command()
def show(cli: CliContext, namespace: Owner = None) -> None:
    """Show the policy that applies: a namespace's own, or else the cluster's."""
    _show(cli, cli.api.get("/snapshot-policy", namespace=namespace))


@app.command("list")
def list_policies(cli: CliContext, order: SortOptions) -> None:
    """List the policies of the cluster and of namespaces."""
    policies = cli.api.get_all("/snapshot-policies")
    if cli.output.is_human:
        rows = [_in_words(policy) for policy in policies]
        cli.output.listing(order.ordered(cli.output, rows), HUMAN_COLUMNS, title="snapshot policies")
    else:
        cli.output.listing(order.ordered(cli.output, policies), COLUMNS)


@app.command()
def unset(cli: CliContext, namespace: Owner = None) -> None:
    """Remove a policy. Its snapshots stay until you delete them."""
    policy = cli.api.get("/snapshot-policy", namespace=namespace)
    cli.api.request("DELETE", "/snapshot-policy", query={"namespace": namespace})
    if cli.output.is_human:
        cli.output.text(f"the snapshot policy of {_owner(policy)} is removed; its snapshots stay until you delete them")
    else:
        cli.output.record(policy)


def coverage(
    cli: CliContext,
    order: SortOptions,
    namespace: Annotated[str | None, Option(help="Only in this namespace")] = None,
    limit: Annotated[int | None, Option(min=1, help="The maximum number of rows")] = None,
) -> None:
    """List each guest with its last good snapshot, the uncovered ones first."""
    guests = cli.api.get_all("/snapshot-coverage", limit=order.rows_to_read(limit), namespace=namespace)
    rows = guests if cli.output.is_json else [_coverage_row(guest) for guest in guests]
    if cli.output.is_for_terminal:
        rows = sorted(rows, key=_urgency)
    cli.output.listing(order.ordered(cli.output, rows)[:limit], COVERAGE_COLUMNS, title="guests")
    if cli.output.is_human and any(guest["cover"] == Cover.NO_POLICY for guest in guests):
        note("to cover the guests without a policy: fleet snapshot policy set --every 24h --keep 7")
    if cli.output.is_human and any(guest["exception"] == PolicyException.UNDECIDED for guest in guests):
        note(f"guests that are `undecided` get less than the cluster's policy; {DECIDE}")


def _coverage_row(guest: Mapping[str, Any]) -> dict[str, Any]:
    last_good = guest["last_good"] or {}
    return {**guest, "last_good": last_good.get("name"), "taken_at": last_good.get("taken_at")}


def _urgency(row: Mapping[str, Any]) -> tuple[int, str, str, list[str | int]]:
    """The API's order, except that web-2 comes before web-10."""
    rank = list(Coverage).index(row["coverage"])
    return rank, row["taken_at"] or "", row["namespace"], natural_key(row["name"])


def _owner(policy: Mapping[str, Any]) -> str:
    return f"namespace {policy['namespace']}" if policy["namespace"] else "the cluster"


def _in_words(policy: Mapping[str, Any]) -> dict[str, Any]:
    return {
        "for": _owner(policy),
        "every": format_duration(policy["every_seconds"]),
        "keep": policy["keep"],
        "window": policy["window"] or "any time",
        "zone": policy["zone"],
        "exception": policy["exception"],
    }


def _show(cli: CliContext, policy: Mapping[str, Any]) -> None:
    if cli.output.is_human:
        window = without_none(opens_at=policy["opens_at"], closes_at=policy["closes_at"])
        if cli.output.is_brief:
            window = {name: minute_text(at) for name, at in window.items()}
        policy = without_none(**_in_words(policy)) | window
    cli.output.record(policy)
