"""Filters with which patch.yml reads the output of `fleet --json maintenance show`."""

import multiprocessing
import os
from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Any

Maintenance = Mapping[str, Any]


def hosts_by_node(hosts: Iterable[str], hostvars: Mapping[str, Mapping[str, Any]]) -> dict[str, str]:
    return {str(hostvars[host].get("sf_node_name", host)): host for host in hosts}


def labelled(nodes: Iterable[Mapping[str, Any]], labels: Mapping[str, object]) -> list[str]:
    wanted = {str(key): str(value) for key, value in labels.items()}
    return [node["name"] for node in nodes if wanted.items() <= dict(node["labels"]).items()]


def nodes_in(maintenance: Maintenance, *states: str) -> list[str]:
    return [row["node"] for row in maintenance["nodes"] if row["state"] in states]


def next_step(maintenance: Maintenance) -> str:
    """Return `wait`, `patch`, `check` or `end`. Nodes can be ready after a cancel too."""
    # Waiting for the whole wave lets its hosts reboot together, and keeps the API up while guests move.
    if nodes_in(maintenance, "draining", "returning"):
        return "wait"
    if nodes_in(maintenance, "ready"):
        return "patch"
    if maintenance["state"] != "running":
        return "end"
    return "check" if maintenance.get("paused") else "wait"


def ends_wait(maintenance: Maintenance, waited_seconds: float, idle_seconds_max: int) -> bool:
    """A run that continues a stalled maintenance waits the whole time again, because the cause may just have gone."""
    if next_step(maintenance) != "wait":
        return True
    idle_seconds: float = maintenance["idle_seconds"]
    return min(idle_seconds, waited_seconds) > idle_seconds_max


def next_hosts(maintenance: Maintenance, host_of_node: Mapping[str, str], server_hosts: Collection[str]) -> list[str]:
    """Return the ready hosts to patch together. Each host of the API, MariaDB, Redis or Ceph goes alone."""
    ready = [host_of_node[node] for node in nodes_in(maintenance, "ready") if node in host_of_node]
    return [host for host in ready if host not in server_hosts] or ready[:1]


def playbook_pid(_value: object) -> int | None:
    """Ansible evaluates a task's arguments in a child process."""
    parent = multiprocessing.parent_process()
    return parent.pid if parent else os.getpid()


class FilterModule:
    def filters(self) -> dict[str, Callable[..., object]]:
        functions = (hosts_by_node, labelled, nodes_in, next_step, ends_wait, next_hosts, playbook_pid)
        return {f"sf_{function.__name__}": function for function in functions}
