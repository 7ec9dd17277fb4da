"""Filters with which patch.yml reads the output of `fleet --json maintenance show`."""

from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Any

Maintenance = Mapping[str, Any]


def hosts_by_node(hosts: Iterable[str], hostvars: Mapping[str, Mapping[str, Any]]) -> dict[str, str]:
    return {str(hostvars[host].get("sf_node_name", host)): host for host in hosts}


def nodes_in(maintenance: Maintenance, *states: str) -> list[str]:
    return [row["node"] for row in maintenance["nodes"] if row["state"] in states]


def next_step(maintenance: Maintenance) -> str:
    """Return `wait`, `patch` or `end`. Nodes can be ready after a cancel too."""
    # Waiting for the whole wave lets its hosts reboot together, and keeps the API up while guests move.
    if nodes_in(maintenance, "draining", "returning"):
        return "wait"
    if nodes_in(maintenance, "ready"):
        return "patch"
    return "wait" if maintenance["state"] == "running" else "end"


def next_hosts(maintenance: Maintenance, host_of_node: Mapping[str, str], server_hosts: Collection[str]) -> list[str]:
    """Return the ready hosts to patch together. Each host of the API, MariaDB or Redis goes alone."""
    ready = [host_of_node[node] for node in nodes_in(maintenance, "ready") if node in host_of_node]
    return [host for host in ready if host not in server_hosts] or ready[:1]


class FilterModule:
    def filters(self) -> dict[str, Callable[..., object]]:
        functions = (hosts_by_node, nodes_in, next_step, next_hosts)
        return {f"sf_{function.__name__}": function for function in functions}
