"""The filter with which convert-to-galera.yml chooses the server whose data all members get."""

from collections.abc import Callable, Iterator, Mapping
from typing import Any, TypedDict

# By host, the output of survey.sh. A server that has a ledger without Galera adds that of state.sh.
Servers = Mapping[str, Mapping[str, Any]]


class Plan(TypedDict):
    founder: str | None  # None: the cluster exists, or there are faults
    has_begun: bool
    faults: list[str]


def conversion_plan(servers: Servers, addresses: Mapping[str, str]) -> Plan:
    converted = [host for host, server in servers.items() if server["mode"] == "galera" and server["has_data"]]
    writable = [host for host, server in servers.items() if server.get("writable")]
    has_cluster = any(server["mode"] == "galera" and server["has_joined"] for server in servers.values())
    has_begun = has_cluster or bool(converted)
    candidates = converted or writable
    founder = None
    if has_begun and writable:
        faults = [f"{host} accepts writes although the conversion has begun on another host" for host in writable]
    elif has_cluster:
        faults = list(_other_database_faults(servers, None))
    elif not any(server["has_data"] for server in servers.values()):
        faults = ["no host of the group mariadb has a ledger; add the present server, or run site.yml for a new fleet"]
    elif len(candidates) != 1:
        faults = [f"exactly one server must be the primary and accept writes; found: {', '.join(candidates) or 'none'}"]
    else:
        (founder,) = candidates
        faults = [*_replica_faults(servers, founder, addresses[founder]), *_other_database_faults(servers, founder)]
    return Plan(founder=None if faults else founder, has_begun=has_begun, faults=faults)


def _replica_faults(servers: Servers, founder: str, address: str) -> Iterator[str]:
    """Only a replica of the founder is known to have no writes of its own."""
    for host, server in servers.items():
        if server["mode"] != "replication":
            continue
        if host == founder:
            if server["source"]:
                yield f"{host} accepts writes, but is a replica of {server['source']}"
        elif server["source"] != address:
            yield f"{host} has a ledger, but is stopped or is no replica of {founder}"


def _other_database_faults(servers: Servers, founder: str | None) -> Iterator[str]:
    for host, server in servers.items():
        if server["mode"] == "replication" and host != founder and server["other_databases"]:
            yield f"{host}: joining the cluster would delete its databases: {server['other_databases']}"


class FilterModule:
    def filters(self) -> dict[str, Callable[..., object]]:
        return {"sf_conversion_plan": conversion_plan}
