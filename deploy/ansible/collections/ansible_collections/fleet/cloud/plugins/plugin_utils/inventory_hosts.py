"""How instances become hosts: their names, their groups and the way to their SSH port.

Names and tags come from tenants. None of them may take the place of another host or of a group.
"""

import re
import shlex
from collections import Counter
from collections.abc import Callable, Mapping
from ipaddress import ip_address
from typing import Any, Final
from urllib.parse import urlsplit

from fleet.client import Instance
from fleet.model.guest_address import is_loopback, split_endpoint

UUID_CHARACTERS: Final = 8
CONTROLLER_NAMES: Final = frozenset({"localhost", "127.0.0.1", "::1"})  # Ansible's implicit localhost


def default_name(instance: Instance, own_namespace: str) -> str:
    return instance.name if instance.namespace == own_namespace else f"{instance.name}.{instance.namespace}"


def unique_names(names: Mapping[str, str], is_taken: Callable[[str, str], bool]) -> dict[str, str]:
    """Return a host name for each uuid. Of two that want the same name neither gets it, as a play could mean either."""
    counts = Counter(names.values())
    unique = {}
    for uuid, name in names.items():
        is_free = counts[name] == 1 and name not in CONTROLLER_NAMES and not is_taken(name, uuid)
        short = f"{name}_{uuid[:UUID_CHARACTERS]}"
        if is_free:
            unique[uuid] = name
        else:
            unique[uuid] = f"{name}_{uuid}" if short in counts else short
    return unique


def groups_of(instance: Instance) -> list[str]:
    names = [f"namespace_{instance.namespace}", f"state_{instance.state}"]
    if instance.node:
        names.append(f"node_{instance.node}")
    for key, value in instance.tags.items():
        names.append(f"tag_{key}")
        if value:
            names.append(f"tag_{key}_{value}")
    return [re.sub(r"[^A-Za-z0-9_]", "_", name) for name in names]


def ssh_variables(instance: Instance) -> dict[str, Any]:
    """A forwarded port comes first: behind it, the guest's own address leads nowhere."""
    forwarded = split_endpoint(instance.ports.get("22", ""))
    if forwarded:
        return {"ansible_host": forwarded[0], "ansible_port": int(forwarded[1])}
    addresses = [ip_address(address) for address in instance.automatic_addresses or instance.known_addresses]
    usable = [address for address in addresses if not (address.is_loopback or address.is_link_local)]
    if not usable:
        return {}
    return {"ansible_host": str(min(usable, key=lambda address: address.version))}


def needs_jump(ansible_host: str, api_url: str) -> bool:
    """A node forwards ports on its own loopback. An API on ours is taken for `fleet run`, whose nodes are here too."""
    return is_loopback(ansible_host) and not is_loopback(urlsplit(api_url).hostname or "")


def jump_variables(instance: Instance, jump_host: str) -> dict[str, str]:
    """Guests behind different nodes can have the same address and port, by which SSH would tell them apart."""
    options = ["-o", f"ProxyJump={jump_host}", "-o", f"HostKeyAlias={instance.uuid}"]
    return {
        "ansible_ssh_common_args": shlex.join(options),
        "ansible_control_path": f"%(directory)s/fleet-{instance.uuid[:UUID_CHARACTERS]}-%%p-%%r",
    }
