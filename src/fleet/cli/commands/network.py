"""`fleet network`."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Annotated, Any, Final

from typer import Argument, Option

from fleet.cli.completion import completion
from fleet.cli.networks.subnet_options import SETTINGS, VERSIONS, subnet_changes
from fleet.cli.outcome import CliRefusal, Misused
from fleet.cli.parsing.flags import CommandGroup, one_of
from fleet.cli.printing.output import note, warn
from fleet.cli.printing.sorting import BY_NAME, SortOptions
from fleet.cli.session import CliContext
from fleet.client import NotFound
from fleet.client.records import Network
from fleet.client.routes import segment, without_none

app = CommandGroup()
COLUMNS: Final = ("name", "node_network", "subnet", "range", "addresses_used", "addresses_free", "namespaces")
SECOND_COLUMNS: Final = ("second_subnet", "second_range")
INTERFACE_COLUMNS: Final = (
    "instance_uuid",
    "name",
    "namespace",
    "state",
    "addresses",
    "automatic",
    "basic_filter",
    "filtered",
)
UNFILTERED_SHOWN: Final = 20
LISTS: Final = ("dns", "exclude", "namespaces")
CLEARABLE: Final = (*SETTINGS, *VERSIONS, *LISTS)
EXAMPLES: Final = """Examples:

\b
  fleet network create prod --on trunk-20 --subnet 192.0.2.0/24 --gateway 192.0.2.1 --range 192.0.2.50-192.0.2.250
  fleet network create both --on lan --subnet 10.0.0.0/24 --range 10.0.0.50-10.0.0.250 --exclude 10.0.0.99 \\
      --subnet 2001:db8::/64 --range 2001:db8::50-2001:db8::ffff
  fleet network create backup --on trunk-21 --namespace shop --namespace ci
"""
Name = Annotated[str, Argument(help="The network's name", autocompletion=completion.networks)]


@dataclass(frozen=True, slots=True, kw_only=True)
class NetworkOptions:
    subnet: Annotated[
        list[str] | None, Option(metavar="CIDR", help="Such as 192.0.2.0/24; once for IPv4 and once for IPv6")
    ] = None
    gateway: Annotated[list[str] | None, Option(metavar="IP", help="The guests' default router; one per subnet")] = None
    dns: Annotated[list[str] | None, Option(metavar="IP", help="A name server; repeatable")] = None
    address_range: Annotated[
        list[str] | None,
        Option("--range", metavar="FIRST-LAST", help="The addresses that fleet gives to guests; one per subnet"),
    ] = None
    exclude: Annotated[
        list[str] | None, Option(metavar="IP|FIRST-LAST", help="Addresses that fleet keeps back; repeatable")
    ] = None
    namespace: Annotated[list[str] | None, Option(metavar="NAME", help="Only these can join it; repeatable")] = None
    filters: Annotated[
        bool | None,
        Option("--filter/--no-filter", help="Keep new guests from posing as another guest or a server; initially on"),
    ] = None

    def per_subnet(self) -> dict[str, list[str]]:
        return {"subnet": self.subnet or [], "gateway": self.gateway or [], "range": self.address_range or []}

    def per_network(self) -> dict[str, Any]:
        return without_none(
            dns=self.dns or None,
            exclude=self.exclude or None,
            namespaces=self.namespace or None,
            filter=self.filters,
        )


@app.command(epilog=EXAMPLES)
def create(
    cli: CliContext,
    name: Annotated[str, Argument(help="What `--network` will call it")],
    on: Annotated[str, Option(metavar="NODE-NETWORK", help="The network of the nodes, as `fleet node show` lists it")],
    options: NetworkOptions,
) -> None:
    """Grant a network of the nodes to tenants, and define which addresses guests get there (admin only)."""
    settings = options.per_network() | subnet_changes({}, options.per_subnet())
    _print(cli, cli.api.networks.create(name, node_network=on, **settings).raw)


@app.command("list")
def list_networks(cli: CliContext, order: SortOptions) -> None:
    """List the cluster networks. A tenant sees those that it may join."""
    networks = [_shown(cli, network.raw) for network in cli.api.networks.list()]
    columns = (*COLUMNS, *SECOND_COLUMNS) if any(network["second_subnet"] for network in networks) else COLUMNS
    cli.output.listing(order.ordered(cli.output, networks, ["name"]), columns, title="networks")
    if not networks and cli.output.is_for_terminal:
        note("guests join the networks of their nodes; `fleet node show NODE` lists those for the admin")


@app.command()
def show(cli: CliContext, name: Name) -> None:
    """Show a network, its free addresses, and the interfaces that its filter does not cover."""
    network = _find(cli, name)
    _print(cli, network.raw)
    if not (cli.output.is_human and network.range and network.filter):
        return
    unfiltered = cli.api.get_all(_interfaces_path(network.name), limit=UNFILTERED_SHOWN + 1, filtered=False)
    if unfiltered:
        cli.output.text("\nThese interfaces have no address filter:")
        cli.output.listing(unfiltered[:UNFILTERED_SHOWN], INTERFACE_COLUMNS[:-1])
    if len(unfiltered) > UNFILTERED_SHOWN:
        cli.output.text(f"There are more: fleet network interfaces {name} --unfiltered")


@app.command()
def interfaces(
    cli: CliContext,
    name: Name,
    order: SortOptions,
    filtered: Annotated[bool | None, Option("--filtered/--unfiltered", help="Only these; default: both")] = None,
    limit: Annotated[int | None, Option(min=1, help="The maximum number of rows")] = None,
) -> None:
    """List the instances on a network, with their addresses. A tenant sees its own."""
    path = _interfaces_path(_find(cli, name).name)
    found = cli.api.get_all(path, limit=order.rows_to_read(limit), filtered=filtered)
    found = order.ordered(cli.output, found, BY_NAME)[:limit]
    cli.output.listing(found, INTERFACE_COLUMNS, title="interfaces")


@app.command()
def update(
    cli: CliContext,
    name: Name,
    options: NetworkOptions,
    clear: Annotated[
        list[str] | None,
        Option(metavar="SETTING", help=f"Remove one of {', '.join(CLEARABLE)}; repeatable"),
    ] = None,
) -> None:
    """Change a network for the guests that join it from now on (admin only).

    --dns, --exclude and --namespace replace their whole list. After --clear namespaces, every namespace can join.
    To add the other IP version, give --subnet for both. With two subnets, a value changes only that of its version.
    """
    changes = options.per_network()
    per_subnet = options.per_subnet()
    cleared = list(dict.fromkeys(clear or ()))
    if not (changes or cleared or any(per_subnet.values())):
        raise Misused("nothing to change", "fleet network update --help")
    for setting in cleared:
        one_of("--clear", setting, CLEARABLE)
        if setting in changes or per_subnet.get(setting):
            raise Misused(f"--clear {setting} cannot be combined with a new value for it")
        if setting in LISTS:
            changes[setting] = []
    changes = subnet_changes(cli.api.networks.get(name).raw, per_subnet, cleared) | changes
    _print(cli, cli.api.networks.update(name, **changes).raw)


@app.command()
def delete(cli: CliContext, name: Name) -> None:
    """Delete a network on which no address is in use. The network of the nodes stays (admin only)."""
    network = cli.api.networks.get(name)
    cli.api.networks.delete(name)
    if network.namespaces:
        warn(f"every namespace can now join {network.node_network} if that is NAT; a bridge is closed to tenants")
    if cli.output.is_human:
        cli.output.text(f"network {name} is deleted")
    else:
        cli.output.record(network.raw)


def _find(cli: CliContext, name: str) -> Network:
    """Instances show the name of the node network, so that name works too."""
    try:
        return cli.api.networks.get(name)
    except NotFound as refusal:
        for network in cli.api.networks.list():
            if network.node_network == name:
                return network
        hint = f"a network of the nodes has no record until the admin runs `fleet network create NAME --on {name}`"
        raise CliRefusal(refusal.problem, message=f"no such network: {name}", hints=[hint]) from None


def _interfaces_path(name: str) -> str:
    return f"/networks/{segment(name)}/interfaces"


def _print(cli: CliContext, network: Mapping[str, Any]) -> None:
    for warning in network["warnings"]:
        warn(warning)
    fields = _shown(cli, network)
    if cli.output.is_human and not network["second_subnet"]:
        fields = {name: value for name, value in fields.items() if not name.startswith("second_")}
    cli.output.record(fields)


def _shown(cli: CliContext, network: Mapping[str, Any]) -> Mapping[str, Any]:
    if not cli.output.is_human:
        return network
    fields = {name: value for name, value in network.items() if name != "warnings"}
    fields["namespaces"] = network["namespaces"] or "(all)"
    if network["filter"] and not network["range"]:
        fields["filter"] = "basic (the address filter needs a range)"
    return fields
