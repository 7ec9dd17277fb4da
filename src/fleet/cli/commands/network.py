"""`fleet network`."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Annotated, Any, Final

from typer import Argument, Option

from fleet.cli import completion
from fleet.cli.flags import CommandGroup, one_of
from fleet.cli.outcome import Misused
from fleet.cli.output import warn
from fleet.cli.session import CliContext
from fleet.client.routes import segment, without_none

app = CommandGroup()
COLUMNS: Final = ("name", "node_network", "subnet", "range", "addresses_used", "addresses_free", "namespaces")
INTERFACE_COLUMNS: Final = ("instance_uuid", "name", "namespace", "state", "addresses", "automatic", "filtered")
UNFILTERED_SHOWN: Final = 20
CLEARED: Final[Mapping[str, Any]] = {"subnet": None, "gateway": None, "dns": [], "range": None, "namespaces": []}
EXAMPLES: Final = """Examples:

\b
  fleet network create prod --on trunk-20 --subnet 192.0.2.0/24 --gateway 192.0.2.1 --range 192.0.2.50-192.0.2.250
  fleet network create backup --on trunk-21 --namespace shop --namespace ci
"""
Name = Annotated[str, Argument(help="The network's name", autocompletion=completion.networks)]


@dataclass(frozen=True, slots=True, kw_only=True)
class NetworkOptions:
    subnet: Annotated[str | None, Option(metavar="CIDR", help="IPv4 or IPv6, such as 192.0.2.0/24")] = None
    gateway: Annotated[str | None, Option(metavar="IP", help="The guests' default router")] = None
    dns: Annotated[list[str] | None, Option(metavar="IP", help="A name server; repeatable")] = None
    address_range: Annotated[
        str | None, Option("--range", metavar="FIRST-LAST", help="The addresses that fleet gives to guests")
    ] = None
    namespace: Annotated[list[str] | None, Option(metavar="NAME", help="Only these can join it; repeatable")] = None
    filters: Annotated[
        bool | None,
        Option(
            "--filter/--no-filter", help="With a range: new guests send only from their own addresses; initially on"
        ),
    ] = None

    def settings(self) -> dict[str, Any]:
        return without_none(
            subnet=self.subnet,
            gateway=self.gateway,
            dns=self.dns or None,
            range=self.address_range,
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
    """Define who may join a network of the nodes, and which addresses guests get there (admin only)."""
    _print(cli, cli.api.networks.create(name, node_network=on, **options.settings()).raw)


@app.command("list")
def list_networks(cli: CliContext) -> None:
    """List the cluster networks. A tenant sees those that it may join."""
    cli.output.listing([_shown(cli, network.raw) for network in cli.api.networks.list()], COLUMNS, title="networks")


@app.command()
def show(cli: CliContext, name: Name) -> None:
    """Show a network, its free addresses, and the interfaces that its filter does not cover."""
    network = cli.api.networks.get(name)
    _print(cli, network.raw)
    if not (cli.output.is_human and network.range and network.filter):
        return
    unfiltered = cli.api.get_all(_interfaces_path(name), limit=UNFILTERED_SHOWN + 1, filtered=False)
    if unfiltered:
        cli.output.text("\nThese interfaces are not filtered:")
        cli.output.listing(unfiltered[:UNFILTERED_SHOWN], INTERFACE_COLUMNS[:-1])
    if len(unfiltered) > UNFILTERED_SHOWN:
        cli.output.text(f"There are more: fleet network interfaces {name} --unfiltered")


@app.command()
def interfaces(
    cli: CliContext,
    name: Name,
    filtered: Annotated[bool | None, Option("--filtered/--unfiltered", help="Only these; default: both")] = None,
    limit: Annotated[int | None, Option(min=1, help="The maximum number of rows")] = None,
) -> None:
    """List the instances on a network, with their addresses. A tenant sees its own."""
    found = cli.api.get_all(_interfaces_path(name), limit=limit, filtered=filtered)
    cli.output.listing(found, INTERFACE_COLUMNS, title="interfaces")


@app.command()
def update(
    cli: CliContext,
    name: Name,
    options: NetworkOptions,
    clear: Annotated[
        list[str] | None,
        Option(metavar="SETTING", help=f"Remove one of {', '.join(CLEARED)}; repeatable"),
    ] = None,
) -> None:
    """Change a network for the guests that join it from now on (admin only).

    --dns and --namespace replace their whole list. After --clear namespaces, every namespace can join.
    """
    changes = options.settings()
    for setting in dict.fromkeys(clear or ()):
        one_of("--clear", setting, CLEARED)
        if setting in changes:
            raise Misused(f"--clear {setting} cannot be combined with a new value for it")
        changes[setting] = CLEARED[setting]
    if not changes:
        raise Misused("nothing to change", "fleet network update --help")
    _print(cli, cli.api.networks.update(name, **changes).raw)


@app.command()
def delete(cli: CliContext, name: Name) -> None:
    """Delete a network on which no address is in use. The network of the nodes stays (admin only)."""
    network = cli.api.networks.get(name)
    cli.api.networks.delete(name)
    if network.namespaces:
        warn(f"every namespace can now join {network.node_network}, unless it is a VLAN of sf_vlans")
    if cli.output.is_human:
        cli.output.text(f"network {name} is deleted")
    else:
        cli.output.record(network.raw)


def _interfaces_path(name: str) -> str:
    return f"/networks/{segment(name)}/interfaces"


def _print(cli: CliContext, network: Mapping[str, Any]) -> None:
    for warning in network["warnings"]:
        warn(warning)
    cli.output.record(_shown(cli, network))


def _shown(cli: CliContext, network: Mapping[str, Any]) -> Mapping[str, Any]:
    if not cli.output.is_human:
        return network
    fields = {name: value for name, value in network.items() if name != "warnings"}
    fields["namespaces"] = network["namespaces"] or "(all)"
    if not network["range"]:
        fields["filter"] = "no (it needs a range)"
    return fields
