"""`fleet quota`."""

import re
from collections.abc import Callable, Mapping
from typing import Annotated, Any, Final

from typer import Argument, Option

from fleet.cli.capacity.quota_text import amounts_of, print_quota
from fleet.cli.capacity.resource_option import resource_fields, resource_option
from fleet.cli.commands.namespace import Namespace, namespace_path
from fleet.cli.outcome import Misused
from fleet.cli.parsing.flags import CommandGroup
from fleet.cli.parsing.sizes import InvalidValue, absolute, new_cpus, new_disk_gb, new_memory_mb
from fleet.cli.printing.sorting import SortOptions
from fleet.cli.session import CliContext
from fleet.client.routes import without_none
from fleet.model.capacity.resources import DIMENSIONS

app = CommandGroup()
UNLIMITED: Final = "unlimited"
AMOUNTS: Final = tuple(f"{part}_{name}" for part in ("limit", "used") for name in (*DIMENSIONS, "resources"))


class _PresentLimits(dict[str, int]):
    def __missing__(self, name: str) -> int:
        raise Misused(f"the quota has no limit on {name} to change", "set one with a number that has no sign")


def _limit_option(parse: Callable[[str], Any], metavar: str, help_text: str) -> Any:
    def limit(text: str) -> Any:
        if text.strip().lower() == UNLIMITED:
            return UNLIMITED
        try:
            return parse(text)
        except InvalidValue as error:
            raise InvalidValue(f"{error.message}; `{UNLIMITED}` removes the limit") from None

    return Option(parser=limit, metavar=metavar, help=help_text)


@app.command("set")
def set_quota(
    cli: CliContext,
    namespace: Namespace,
    *,
    cpus: Annotated[Any, _limit_option(new_cpus, "[+-]N", "vCPUs")] = None,
    memory: Annotated[Any, _limit_option(new_memory_mb, "[+-]SIZE", "Such as 128G; default unit: MiB")] = None,
    disk: Annotated[Any, _limit_option(new_disk_gb, "[+-]SIZE", "In all pools together; default unit: GiB")] = None,
    instances: Annotated[Any, _limit_option(new_cpus, "[+-]N", "Instances, running or not")] = None,
    resource: Annotated[
        list[str] | None,
        resource_option("gpus, dedicated-cpus, huge-pages-mb or a custom resource", signed=True),
    ] = None,
) -> None:
    """Set limits of a namespace, and keep its others (admin only). The value `unlimited` removes one."""
    given = without_none(cpus=cpus, memory_mb=memory, disk_gb=disk, instances=instances)
    if not given and not resource:
        raise Misused("nothing to set", "give at least one of --cpus, --memory, --disk, --instances, --resource")
    path = _path(namespace)

    def present() -> _PresentLimits:
        return _PresentLimits((name, limit) for name, _, limit in amounts_of(cli.api.get(path)) if limit is not None)

    body = {f"limit_{name}": None if limit == UNLIMITED else limit for name, limit in absolute(given, present).items()}
    pairs = [re.sub(f"={UNLIMITED}$", "=", pair) for pair in resource or ()]
    body |= resource_fields(pairs, "limit_resources", removes=True, read_current=present)
    print_quota(cli.output, cli.api.request("PATCH", path, body))


@app.command()
def show(cli: CliContext, namespace: Annotated[str | None, Argument(help="Default: your own")] = None) -> None:
    """Show the limits and the use of a namespace. A tenant can read its own."""
    print_quota(cli.output, cli.api.get(_path(cli.namespace if namespace is None else namespace)))


@app.command("list")
def list_quotas(cli: CliContext, order: SortOptions) -> None:
    """List the quotas that you may see, with their use."""
    quotas = cli.api.get_all("/quotas")
    if cli.output.is_human:
        columns = ("namespace", *DIMENSIONS, "resources", "over")
        rows = [_row(quota) for quota in quotas]
        cli.output.listing(order.ordered(cli.output, rows, ["namespace"]), columns, title="quotas")
    else:
        quotas = order.ordered(cli.output, quotas, ["namespace"])
        cli.output.listing(quotas, ("namespace", *AMOUNTS, "updated_at"))


@app.command()
def unset(cli: CliContext, namespace: Namespace) -> None:
    """Remove all limits of a namespace's quota (admin only). Its claim stays."""
    removed = cli.api.request("DELETE", _path(namespace))
    cli.output.text(f"the quota of {namespace} is removed; it was:")
    print_quota(cli.output, removed | {"warnings": []})


def _path(namespace: str) -> str:
    return f"{namespace_path(namespace)}/quota"


def _row(quota: Mapping[str, Any]) -> dict[str, str]:
    amounts = amounts_of(quota)
    texts = {name: str(used) if limit is None else f"{used}/{limit}" for name, used, limit in amounts}
    over = [f"{name} +{used - limit}" for name, used, limit in amounts if limit is not None and used > limit]
    resources = [f"{name} {texts[name]}" for name in quota["limit_resources"]]
    return texts | {"namespace": quota["namespace"], "resources": ", ".join(resources), "over": ", ".join(over)}
