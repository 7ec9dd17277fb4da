"""Filters that judge the database servers. `servers` has the output of survey.sh for each host of the run."""

from collections.abc import Callable, Mapping, Sequence
from typing import Any

Servers = Mapping[str, Mapping[str, Any]]

MODES = ("replication", "galera")
SIZES = (3, 5)


def mode_faults(servers: Servers, modes: Mapping[str, object], *, converting: bool) -> list[str]:
    """`modes` has sf_mariadb_mode for each host of the group."""
    faults = [
        f'{host}: sf_mariadb_mode is "{mode}"; accepted is {" or ".join(MODES)}'
        for host, mode in modes.items()
        if mode not in MODES
    ]
    if faults:
        return faults
    if len(set(modes.values())) > 1:
        return ["sf_mariadb_mode differs between the hosts of the group mariadb; set it for the group all"]
    for host, server in servers.items():
        if server["mode"] == "galera" and modes[host] != "galera":
            faults.append(f"{host} is a Galera member; set sf_mariadb_mode: galera")
        if server["mode"] == "replication" and modes[host] == "galera" and not converting:
            faults.append(
                f"{host} has a ledger without Galera; run convert-to-galera.yml, or set sf_mariadb_mode: replication"
            )
    return faults


def galera_flaws(servers: Servers, size: int) -> list[str]:
    """Return what forbids forming a cluster. A formed one passes through these states during repairs and upgrades."""
    flaws = []
    if size not in SIZES:
        flaws.append(f"Galera needs three or five hosts in the group mariadb, which has {size}")
    series = {host: server["series"] for host, server in servers.items() if server["series"]}
    if len(set(series.values())) > 1:
        listed = ", ".join(f"{host} has {one}" for host, one in series.items())
        flaws.append(f"Galera needs the same series of MariaDB on all members; {listed}")
    return flaws


def galera_faults(servers: Servers, addresses: Sequence[str], *, rebuilt: str) -> list[str]:
    """`addresses` are those of the whole group, as in a URL."""
    faults = []
    if galera_is_new({host: server for host, server in servers.items() if server["mode"] == "galera"}):
        faults += galera_flaws(servers, len(addresses))
        if len(servers) < len(addresses):
            faults.append("no host of this run is a Galera member yet; add the group mariadb to --limit")
    for host, server in servers.items():
        if not server["mode"] and server["other_databases"]:
            faults.append(f"{host}: joining the cluster would delete its databases: {server['other_databases']}")
    present = {member for server in servers.values() if server["synced"] for member in server["members"].split(",")}
    faults += [
        f"{member} is in the cluster, but not in the group mariadb; run `systemctl disable --now mariadb` there"
        for member in sorted(present)
        if member and member.rpartition(":")[0] not in addresses
    ]
    if rebuilt and not any(server["synced"] for host, server in servers.items() if host != rebuilt):
        faults.append(f"sf_mariadb_rebuild would erase {rebuilt}, but no other member of this run is synced")
    return faults


def galera_is_new(servers: Servers) -> bool:
    return not any(server["has_data"] or server["has_joined"] or server["in_cluster"] for server in servers.values())


def galera_newest(positions: Mapping[str, str]) -> str:
    """Return the host with the highest UUID:NUMBER. Empty if none has data, or their histories cannot be compared."""
    clusters = set()
    numbers = {}
    for host, position in positions.items():
        cluster, _, number = position.partition(":")
        if number.isdigit():
            clusters.add(cluster)
            numbers[host] = int(number)
    if len(clusters) != 1:
        return ""
    return max(numbers, key=lambda host: numbers[host])


def galera_rivals(records: Sequence[str], voters: Sequence[str], *, harmless: Sequence[str]) -> list[str]:
    """Return the members that a forced start leaves out, if they are enough to vote for a cluster of their own.

    `records` has the lines of the survivors' files floor, voters and awaited. They count before the inventory's
    `voters`, because an edit of the inventory does not reach a host that is off.
    """
    floors = [int(line) for line in records if line.isdigit() and int(line) > 0]
    if not floors and not voters:
        return []
    floor = min(floors, default=len(voters) // 2 + 1)
    members = {line.rpartition(":")[0] for line in [*records, *voters] if ":" in line}
    left_out = sorted(members.difference(harmless))
    return left_out if len(left_out) >= floor else []


class FilterModule:
    def filters(self) -> dict[str, Callable[..., object]]:
        functions = (mode_faults, galera_flaws, galera_faults, galera_is_new, galera_newest, galera_rivals)
        return {f"sf_{function.__name__}": function for function in functions}
