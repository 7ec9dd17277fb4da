"""`--network lan,address=192.0.2.50/24,gateway=192.0.2.1`, and its forms in a request file."""

from collections.abc import Mapping
from typing import Any, Final

# The API's field for each key.
LISTS: Final = {"address": "addresses", "gateway": "gateways", "dns": "dns", "search": "search"}
KEYS: Final = (*LISTS, "mac")
EXAMPLE: Final = "lan,address=192.0.2.50/24,gateway=192.0.2.1,dns=192.0.2.1"


def network_fields(networks: Any) -> dict[str, Any]:
    """Return `networks` and `fixed_addresses` for the API, which validates the values. Raises ValueError."""
    if not isinstance(networks, list):
        return {"networks": networks}
    names = []
    fixed_addresses = {}
    for network in networks:
        name, settings = _split(network)
        names.append(name)
        if settings:
            fixed_addresses[name] = _fixed(settings)
    return {"networks": names, "fixed_addresses": fixed_addresses} if fixed_addresses else {"networks": names}


def merged(present: Mapping[str, Any], given: Mapping[str, Any]) -> dict[str, Any]:
    """Return what an update names for an interface. A key that is left out stays, and an empty value clears a list."""
    changes = {field: [] if value == [""] else value for field, value in given.items()}
    return {field: value for field, value in {**present, **changes}.items() if value}


def describe_fixed(fixed_addresses: Mapping[str, Mapping[str, Any]]) -> str:
    """Write the API's field as `--network` takes it."""
    texts = []
    for network, fixed in fixed_addresses.items():
        settings = [f"{key}={value}" for key, field in LISTS.items() for value in fixed.get(field, ())]
        if fixed["mac"]:
            settings.append(f"mac={fixed['mac']}")
        texts.append(",".join([network, *settings]))
    return "; ".join(texts)


def describe_interface(interface: Mapping[str, Any]) -> str:
    floating = (f"floating {address}" for address in interface["floating"])
    without_address_filter = "basic filter" if interface["basic_filter"] else "unfiltered"
    parts = [
        *interface["addresses"],
        *floating,
        *(f"gateway {address}" for address in interface["gateways"]),
        *(f"dns {address}" for address in interface["dns"]),
        interface["mac"],
        "filtered" if interface["filtered"] else without_address_filter,
    ]
    return f"{interface['network']}: {', '.join(parts)}"


def _split(network: Any) -> tuple[Any, list[tuple[str, Any]]]:
    """Return the name and the settings of a text, or of a map in a request file."""
    if isinstance(network, Mapping):
        if not network.get("name"):
            raise ValueError("each network needs a name")
        lists = {key: value if isinstance(value, list) else [value] for key, value in network.items() if key != "name"}
        return str(network["name"]), [(key, value) for key, values in lists.items() for value in values]
    if not isinstance(network, str) or not ("," in network or "=" in network):
        return network, []
    name, *parts = (part.strip() for part in network.split(","))
    if "=" in name:
        raise ValueError(f"the network's name comes first, as in {EXAMPLE}")
    settings = []
    for part in parts:
        key, equals, value = part.partition("=")
        if not equals:
            raise ValueError(f"{part!r} is not KEY=VALUE; repeat a key for each value, and name one network at a time")
        settings.append((key.strip(), value.strip()))
    return name, settings


def _fixed(settings: list[tuple[str, Any]]) -> dict[str, Any]:
    fixed: dict[str, Any] = {}
    for key, value in settings:
        if key in LISTS:
            fixed.setdefault(LISTS[key], []).append(value)
        elif key != "mac":
            raise ValueError(f"{key!r} is unknown; known: {', '.join(KEYS)}")
        elif "mac" in fixed:
            raise ValueError("an interface has only one mac")
        else:
            fixed["mac"] = value
    return fixed
