"""The content of `FENCE_FILE`. Any text in it may be part of a password, so errors show only the names of nodes."""

import re
from collections import defaultdict
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Final

from fleet.model.config.config_value import ConfigError, ConfigProblem
from fleet.model.scheduling.labels import is_label

SERVERS: Final = ("control", "mariadb", "redis")  # the keys of `runs`; `control` is an API with a reconciler
_ADDRESS: Final = re.compile(r"[\w.:%-]+")
CEPH: Final = "ceph"  # in place of an agent: the level that blocks the node in Ceph, and cuts no power
_AGENT: Final = re.compile(r"[\w.+-]+|/[^\x00-\x1f]+")
_BMC_AGENT: Final = re.compile(r"(.*/)?fence_(alom|amt|drac|idrac|ilo(?!_moonshot)|imm|ipmilan|redfish|rsa|rsb)\w*")
_OPTION: Final = re.compile(r"[a-z][a-z0-9_-]*")
_LOGS_SECRETS: Final = "can make the agent log its password"
_FORBIDDEN: Final = {
    "action": "is set by fleet",
    "help": "makes the agent succeed without doing anything",
    "version": "makes the agent succeed without doing anything",
    "missing_as_off": "makes a misspelled plug read as off",
    "debug": _LOGS_SECRETS,
    "debug_file": _LOGS_SECRETS,
    "verbose": _LOGS_SECRETS,
    "verbose_level": _LOGS_SECRETS,
}
_FORMER_NAMES: Final = {
    "ipaddr": "ip",
    "port": "plug",
    "passwd": "password",
    "login": "username",
    "secure": "ssh",
    "sudo": "use_sudo",
}
_QUOTED: Final = ("plug", "password")  # YAML reads 010 as 8, which would be another machine
# These select one of several devices behind an address.
_SELECTORS: Final = ("ipport", "switch", "target", "systems_uri", "region")
# Most agents test only whether a flag is present, so `ssl_insecure=0` would turn the certificate check off.
# These are the flags of fence-agents 4.12 and 4.16, without the forbidden ones.
_FLAGS: Final = frozenset(
    """
    aptpl baremetalsolution disable_http_filter disable_ssl earlyexit force graceful inet4_only inet6_only insecure
    instance_filtering lanplus load_on_activate msi network_fencing no_shared_storage notls port_as_ip pve_node_auto
    quiet readonly skip_race_check ssh ssl ssl_insecure ssl_secure stackdriver_logging suppress_errors use_cookies
    use_sudo
    """.split()  # noqa: SIM905  # a list would take a line for each name
)
_OFF: Final = ("0", "no", "off", "false")
_SSL_OFF_NEEDS_ZERO: Final = ("fence_docker", "fence_zvmip")


@dataclass(frozen=True, slots=True)
class FenceDevice:
    agent: str
    options: Mapping[str, str] = field(repr=False)
    manual: bool = False
    fallbacks: tuple["Level", ...] = ()
    position: str = ""  # of a fallback or of a plug in a list, for messages
    runs: Mapping[str, str] = field(default_factory=dict)  # the host's address, by each of `SERVERS` that it has

    @property
    def levels(self) -> tuple["Level", ...]:
        """Those that cut the power. Each plug is a device: given a list, some agents switch and read only the first."""
        listed = [level for level in ((self,), *self.fallbacks) if level[0].agent != CEPH]
        return tuple(tuple(outlet for device in level for outlet in _one_per_plug(device)) for level in listed)

    @property
    def depends_on_bmc(self) -> bool:
        """Whether only a BMC can confirm that the power is off. It is silent once its host has lost power."""
        levels = self.levels
        return bool(levels) and all(any(_BMC_AGENT.fullmatch(device.agent) for device in level) for level in levels)

    @property
    def ends_with_ceph(self) -> bool:
        return self.all_devices[-1].agent == CEPH

    @property
    def all_devices(self) -> list["FenceDevice"]:
        """As the file lists them."""
        return [self, *(device for level in self.fallbacks for device in level)]


Level = tuple[FenceDevice, ...]


def parse_devices(document: Any, where: str) -> dict[str, FenceDevice]:
    """Return the devices by node. Raises one ConfigError with all problems."""
    if not isinstance(document, Mapping) or set(document) != {"nodes"} or not isinstance(document["nodes"], Mapping):
        raise ConfigError([ConfigProblem("file", "must have one key, `nodes`, with an entry for each node", where)])
    problems = []
    devices = {}
    for position, (node, entry) in enumerate(document["nodes"].items(), start=1):
        if not isinstance(node, str) or not is_label(node):
            problems.append(ConfigProblem("nodes", f"the key of entry {position} is not a node's name", where))
        elif reasons := list(_entry_problems(entry)):
            problems += [ConfigProblem(f"nodes.{node}", reason, where) for reason in reasons]
        else:
            fallbacks = tuple(
                tuple(_device(fallback, position) for position, fallback in level.items())
                for level in _by_position(entry.get("fallbacks", []))
            )
            devices[node] = replace(
                _device(entry), manual=entry.get("manual", False), runs=entry.get("runs", {}), fallbacks=fallbacks
            )
    for node, other in _twins(devices):
        reason = "has one device twice in a level" if node == other else f"has the same address and plug as {other}"
        problems.append(ConfigProblem(f"nodes.{node}", reason, where))
    if problems:
        raise ConfigError(problems)
    return devices


def _device(entry: Mapping[str, Any], position: str = "") -> FenceDevice:
    options = {
        name: _text(value)
        for name, value in entry.get("options", {}).items()
        if not _is_left_out(entry["agent"], canonical(name), value)
    }
    return FenceDevice(entry["agent"], options, position=position)


def _one_per_plug(device: FenceDevice) -> list[FenceDevice]:
    plugs = _listed_plugs(device.options)
    if len(plugs) < 2:
        return [device]
    option = next(name for name in device.options if canonical(name) == "plug")
    prefix = f"{device.position}, " if device.position else ""
    return [
        FenceDevice(device.agent, {**device.options, option: plug}, position=f"{prefix}plug {number} of {len(plugs)}")
        for number, plug in enumerate(plugs, start=1)
    ]


def _listed_plugs(given: Mapping[str, str]) -> list[str]:
    options = {canonical(name): value for name, value in given.items()}
    plugs = (plug.strip() for plug in options.get("plug", "").split(options.get("plug_separator") or ","))
    return list(dict.fromkeys(plug for plug in plugs if plug))


def _by_position(fallbacks: list[list[Any]]) -> Iterator[dict[str, Any]]:
    for level_number, level in enumerate(fallbacks, start=1):
        yield {f"fallback {level_number}, device {number}": entry for number, entry in enumerate(level, start=1)}


def _entry_problems(entry: Any) -> Iterator[str]:
    if not isinstance(entry, Mapping) or not set(entry) <= {"agent", "options", "manual", "runs", "fallbacks"}:
        yield "must have `agent`, and may have only `options`, `manual`, `runs` and `fallbacks` besides"
        return
    yield from _device_problems(entry)
    if not isinstance(entry.get("manual", False), bool):
        yield "`manual` must be true or false"
    runs = entry.get("runs", {})
    if not isinstance(runs, Mapping) or not set(runs) <= set(SERVERS):
        yield f"`runs` may have only these keys: {', '.join(SERVERS)}"
    elif not all(isinstance(address, str) and _ADDRESS.fullmatch(address) for address in runs.values()):
        yield "each value of `runs` must be the host's name or address"
    fallbacks = entry.get("fallbacks", [])
    # A flat list is refused: two PDUs that were taken for two levels would each count as proof.
    if not isinstance(fallbacks, list) or not all(isinstance(level, list) and level for level in fallbacks):
        yield "`fallbacks` must be a list of levels, and each level a list of the devices that must all be off"
        return
    for level in _by_position(fallbacks):
        for position, fallback in level.items():
            if isinstance(fallback, Mapping) and set(fallback) <= {"agent", "options"}:
                yield from (f"{position}: {problem}" for problem in _device_problems(fallback))
            else:
                yield f"{position}: must have `agent`, and may have only `options` besides"
    yield from _ceph_problems([[entry], *fallbacks])


def _ceph_problems(levels: list[list[Any]]) -> Iterator[str]:
    for number, level in enumerate(levels, start=1):
        for device in level:
            if not isinstance(device, Mapping) or device.get("agent") != CEPH:
                continue
            if number < len(levels) or len(level) > 1:
                yield "`ceph` must be the last level, and alone in it"
            if device.get("options"):
                yield "`ceph` takes no options; it uses CEPH_CONFIG_FILE and CEPH_BLOCKLIST_KEY_FILE"


def _device_problems(entry: Mapping[str, Any]) -> Iterator[str]:
    agent = entry.get("agent")
    if not isinstance(agent, str) or not _AGENT.fullmatch(agent):
        yield "`agent` must be a program's name, such as fence_ipmilan, or its absolute path"
    options = entry.get("options", {})
    if not isinstance(options, Mapping):
        yield "`options` must map names to values"
        return
    seen = set()
    for position, (given, value) in enumerate(options.items(), start=1):
        if not isinstance(given, str) or not _OPTION.fullmatch(given):
            yield f"the name of option {position} must consist of lower-case letters, digits, '_' and '-'"
            continue
        name = canonical(given)
        if name in _FORBIDDEN:
            yield f"the option `{name}` {_FORBIDDEN[name]}; remove it"
        elif name in seen:
            yield f"option {position} repeats an earlier one under another name"
        elif name in _QUOTED and not isinstance(value, str):
            yield f"put the value of `{name}` in quotes"
        elif not isinstance(value, str | int) or not _arrives_whole(_text(value)):
            yield f"the value of option {position} must be one line, with no space or double quotes around it"
        seen.add(name)


def _arrives_whole(text: str) -> bool:
    """Agents read one option on each line, and strip white space and a pair of double quotes."""
    return text.isprintable() and text == text.strip() and not re.fullmatch('".*"', text)


def _is_left_out(agent: str, name: str, value: str | int) -> bool:
    """An option that is off is left out, unless the agent may have it on by default and reads its value."""
    if name == "lanplus" or (name == "ssl" and agent.rpartition("/")[2] in _SSL_OFF_NEEDS_ZERO):
        return False
    return value is False or (name in _FLAGS and _text(value).lower() in _OFF)


def _text(value: str | int) -> str:
    if isinstance(value, bool):
        return "1" if value else "0"  # some agents know no other spelling
    return str(value)


def canonical(option: str) -> str:
    name = option.replace("-", "_")
    return _FORMER_NAMES.get(name, name)


def _twins(devices: Mapping[str, FenceDevice]) -> Iterator[tuple[str, str]]:
    """Yield each node whose device may also switch an earlier node, with that node.

    A node may reach one device in two levels, as by IPMI and Redfish. Within a level, it is its own twin.
    """
    by_address: dict[object, list[tuple[str, Level, dict[str, str]]]] = defaultdict(list)
    listed = ((node, level, device) for node, entry in devices.items() for level in entry.levels for device in level)
    for node, level, device in listed:
        options = {canonical(name): value for name, value in device.options.items()}
        address: object
        if "ip" in options:
            address = options["ip"].lower()
        elif "port_as_ip" in options and "plug" in options:
            address = options.pop("plug").lower()
        elif "plug" in options:  # the agent knows its server, such as a cloud's API
            address = device.agent
        else:
            address = (device.agent, *sorted(options.items()))
        for other, other_level, earlier in by_address[address]:
            if (other != node or other_level is level) and _overlap(options, earlier):
                yield node, other
                break
        by_address[address].append((node, level, options))


def _overlap(first: Mapping[str, str], second: Mapping[str, str]) -> bool:
    """An option that only one of them has tells nothing, because its value may be the agent's default."""
    shared = first.keys() & second.keys()
    if any(first[name] != second[name] for name in shared.intersection(_SELECTORS)):
        return False
    return "plug" not in shared or not _plugs(first).isdisjoint(_plugs(second))


def _plugs(options: Mapping[str, str]) -> set[str]:
    return {plug.lstrip("0") if plug.isdecimal() else plug for plug in _listed_plugs(options) or [""]}
