# ruff: noqa: RUF009 - `key` returns a dataclass field
"""The keys of a machine's /etc/sf/config. `fleet.config` reads the file."""

import ipaddress
import re
from collections.abc import Mapping
from dataclasses import dataclass
from decimal import Decimal
from types import MappingProxyType
from urllib.parse import urlsplit

from fleet.model import custom_resources
from fleet.model.base.arch import parse_arch
from fleet.model.config.config_parsers import (
    FLAG,
    Parser,
    decimal,
    list_of,
    matching,
    one_of,
    or_empty,
    or_unlimited,
    whole,
)
from fleet.model.config.config_value import Scope, key, keys_of
from fleet.model.hardware.cpu_list import parse_cpu_list
from fleet.model.input_errors import shown
from fleet.model.networks.network import NODE_NETWORKS_MAX, parse_networks
from fleet.model.nodes.node import BACKENDS, INSTANCES_MAX
from fleet.model.scheduling.labels import LABEL, LABEL_SYNTAX, LABELS_MAX, is_label
from fleet.model.storage.pool_setting import Location, PoolLocation, parse_pools
from fleet.model.storage.storage_pools import POOLS_MAX

_ADDRESS = re.compile(r"(?:\[[0-9A-Fa-f:.]{2,45}\]|[A-Za-z0-9._-]{0,255})(?::(?P<port>[0-9]{1,5}))?")


def _url(*schemes: str) -> Parser:
    def read(text: str) -> str:
        scheme, separator, rest = text.partition("://")
        if not separator or scheme not in schemes:
            raise ValueError("does not begin with a known scheme")
        may_have_spaces = scheme == "sqlite" and rest == rest.strip()
        if not rest or not rest.isprintable() or (" " in rest and not may_have_spaces):
            raise ValueError("has nothing after the scheme, or contains white space")
        if scheme in {"sqlite", "unix"}:
            return text
        # SQLAlchemy ends the credentials at the first `@`, redis-py at the last one before the path.
        if scheme.startswith("mysql"):
            authority = re.split(r"[/?#]", rest.split("@", 1)[-1])[0]
        else:
            authority = re.split(r"[/?#]", rest)[0].rpartition("@")[2]
        addresses = map(_ADDRESS.fullmatch, authority.split(","))
        if not all(address and 1 <= int(address["port"] or 1) <= 65_535 for address in addresses):
            raise ValueError("has no usable host or port (in a password write @ as %40, / as %2F, : as %3A)")
        return text

    return Parser("a URL that begins with " + ", ".join(f"{scheme}://" for scheme in schemes), read)


def _labels(text: str) -> Mapping[str, str]:
    labels: dict[str, str] = {}
    for pair in text.split(",") if text else ():
        name, _, value = (part.strip() for part in pair.partition("="))
        if not is_label(name) or not is_label(value):
            raise ValueError(f"has a bad pair {shown(pair.strip())}")
        if name in labels:
            raise ValueError(f"names the label {name!r} twice")
        labels[name] = value
    if len(labels) > LABELS_MAX:
        raise ValueError("has too many labels")
    return MappingProxyType(labels)


def _cpu_list(text: str) -> frozenset[int]:
    try:
        return parse_cpu_list(text)
    except ValueError as error:
        raise ValueError(f"is no list of CPUs: {error}") from None


def _counts(text: str) -> Mapping[str, int]:
    try:
        counts = custom_resources.parse_pairs(text.split(",") if text else (), custom_resources.declared_name_problem)
    except ValueError as error:
        raise ValueError(f"has an invalid pair: {error}") from None
    if len(counts) > custom_resources.DECLARED_MAX:
        raise ValueError("has too many resources")
    return MappingProxyType(counts)


def _proxies(text: str) -> tuple[str, ...]:
    try:
        return tuple(str(ipaddress.ip_network(part.strip())) for part in text.split(","))
    except ValueError:
        raise ValueError("must be IP addresses or CIDR networks") from None


def _with_valid_address(uri: str) -> str:
    _ = urlsplit(uri).port  # raises ValueError for a bad IPv6 address or port
    return uri


def _secret(text: str) -> str:
    if not 32 <= len(text) <= 4096:
        raise ValueError("has the wrong length")
    return text


_NAME = matching(LABEL.pattern, LABEL_SYNTAX)
_TEXT = matching(".{0,4096}", "at most 4096 printable characters")
_PATH = matching("/.{0,4095}", "an absolute path")
_HOST = matching(r"[\w.:\[\]-]{1,255}", "an address or a host name")
_ARCH = matching("(?i)amd64|x86_64|arm64|aarch64", "amd64 (x86_64) or arm64 (aarch64)", parse_arch)
_GPU_KIND = matching(r"[A-Za-z0-9][\w ./-]{0,62}", "at most 63 letters, digits, spaces, '.', '_', '/' or '-'")
_SECRET = Parser("at least 32 characters, not guessable", _secret)
_SLOTS = or_empty(or_unlimited(whole(0, INSTANCES_MAX)), None)
_LABELS = Parser(f"up to {LABELS_MAX} pairs k=v,k=v; keys and values are {LABEL_SYNTAX}", _labels)
_COUNTS = Parser(f"up to {custom_resources.DECLARED_MAX} pairs such as bandwidth-gbit=25,licence=4", _counts)
_POOLS = Parser(f"up to {POOLS_MAX} pools such as bulk=/srv/bulk,fast=/mnt/fast@nfs-2,vms=rbd:vms@ceph", parse_pools)
_CEPH_USER = matching(r"(?!client\.)[A-Za-z0-9][A-Za-z0-9_.-]{0,62}", "the name of a Ceph user, without `client.`")
_FLEET_ID = or_empty(matching("[a-z0-9]{8,16}", "8 to 16 of a-z and 0-9"))
_CPU_LIST = Parser("CPU numbers and ranges such as 8-31,40-63", _cpu_list)
_PROXIES = or_empty(Parser("addresses and networks such as 10.0.0.7, 10.1.0.0/16", _proxies), ())
_NETWORKS = Parser(
    f"up to {NODE_NETWORKS_MAX} of NAME=bridge:BRIDGE, NAME=libvirt:NETWORK or NAME=user, separated by commas",
    lambda text: text if parse_networks(text) else "",
)
_NETWORK_NAMES = list_of(matching(LABEL.pattern, "the name of a network"), characters_max=64 * NODE_NETWORKS_MAX)
_MIGRATION_URI = matching(
    r"qemu\+tls://([\w.-]+|\[[0-9a-fA-F:]+\])(:[1-9]\d{0,4})?/\w+(\?pkipath=/[^\s&;]+)?"
    r"|qemu\+unix:///\w+\?socket=/[^\s&;]+",
    "a URI like qemu+tls://10.0.0.7/system or qemu+unix:///session?socket=/…",
    _with_valid_address,
)
_INITIAL = "; used only at the node's first registration"


@dataclass(frozen=True, kw_only=True)
class ReservationKeys:
    node_ram_reservation_gb: Decimal = key("2.0", decimal(0, 10**6), "memory in GiB reserved for the host")
    node_cpu_reservation_threads: int = key("2", whole(0, 100_000), "hardware threads reserved for the host")
    node_disk_reservation_gb: Decimal = key(
        "20.0", decimal(0, 10**7), "disk in GiB kept free on each of the file systems of instances, pools and blobs"
    )


@dataclass(frozen=True, kw_only=True)
class NodeKeys(ReservationKeys):
    node_name: str = key(None, _NAME, "this node's name; not set: the host name")
    node_max_instances: int | None = key("", _SLOTS, "maximum number of instances; empty: unlimited" + _INITIAL)
    node_labels: Mapping[str, str] = key("", _LABELS, "the node's labels, k=v,k=v" + _INITIAL)
    node_custom_resources: Mapping[str, int] = key("", _COUNTS, "the counts of the node's custom resources")
    node_dedicated_cpus: frozenset[int] = key("", _CPU_LIST, "whole cores that only dedicated guests get")
    node_devices_file: str = key("", or_empty(_PATH), "file that names the PCI devices which guests can get")
    node_region: str = key("", or_empty(_NAME), "the node's region" + _INITIAL)
    node_arch: str = key(None, _ARCH, "CPU architecture; not set: this machine's" + _INITIAL)
    node_backend: str = key(
        "libvirt",
        one_of(*BACKENDS),
        "the node's hypervisor; on qemu and firecracker, fleet places guests but does not run them" + _INITIAL,
    )
    node_is_hypervisor: bool = key("true", FLAG, "whether the node runs instances")
    node_sleepy_pool: bool = key("false", FLAG, "whether the node is reserved for sleepy instances" + _INITIAL)
    node_gpu_kind: str = key("", or_empty(_GPU_KIND), "kind of the GPUs that report no model" + _INITIAL)
    gpu_inventory_file: str = key("", or_empty(_PATH), "file that declares the node's GPUs and overrides the driver")
    instances_path: str = key("/var/lib/sf/instances", _PATH, "directory of the instances' disks")
    blobs_path: str = key("/var/lib/sf/blobs", _PATH, "directory of images and blobs")
    libvirt_uri: str = key("qemu:///system", _TEXT, "the libvirt connection")
    node_migration_uri: str = key(
        "", or_empty(_MIGRATION_URI), "libvirt URI for incoming migrations; empty: qemu+tls://NODE_NAME/system"
    )
    node_storage: str = key(
        "", or_empty(_NAME), "name of the storage at INSTANCES_PATH if nodes share it; empty: local disks"
    )
    node_storage_pools: Mapping[str, Location] = key(
        "",
        _POOLS,
        "further storage pools: NAME=FOLDER, NAME=rbd:POOL or NAME=rbd:POOL:SIZE; @STORAGE marks a pool as shared",
    )
    ceph_config_file: str = key(
        "/etc/ceph/fleet.conf", _PATH, "Ceph's configuration, without a key; also for QEMU and sf-reconciler"
    )
    ceph_user: str = key("fleet", _CEPH_USER, "the Ceph user of the node's RBD pools")
    ceph_key_file: str = key("", or_empty(_PATH), "file with the bare key of CEPH_USER")
    ceph_fleet_id: str = key("", _FLEET_ID, "marks this fleet's RBD images; the same on all nodes, and never changed")
    node_networks: str = key("default=libvirt:default", _NETWORKS, "networks for guests; the first is the default")
    node_closed_networks: tuple[str, ...] = key(
        "", _NETWORK_NAMES, "those of NODE_NETWORKS that, like every bridge, tenants can join only once granted"
    )
    node_share: Decimal = key("1", decimal(0, 1, above_low=True), "the fraction of this machine that the node owns")
    node_idle_cpu_percent: Decimal = key(
        "2", decimal(0, 100, above_low=True), "a sleepy guest is idle below this percentage of one CPU"
    )
    node_freeze_seconds: int = key("7", whole(1, 300), "seconds a guest gets to freeze its file systems for a snapshot")
    api_url: str = key("", _TEXT, "the API's addresses, separated by commas, such as https://10.0.0.1:13000")
    api_ca_file: str = key("", or_empty(_PATH), "CA certificates that verify API_URL; empty: those of the system")
    node_token_file: str = key("", or_empty(_PATH), "file with the node's API token (fleet node token)")

    @property
    def default_pool(self) -> PoolLocation:
        return PoolLocation(self.instances_path, self.node_storage)

    @property
    def api_urls(self) -> list[str]:
        return [url.strip().rstrip("/") for url in self.api_url.split(",") if url.strip()]


@dataclass(frozen=True, kw_only=True)
class ProcessKeys:
    database_url: str = key(
        None,
        _url("mysql+pymysql", "sqlite"),
        "the ledger's database; of several servers (host:port,host:port) the first writable one is used",
        secret=True,
    )
    redis_url: str = key(None, _url("redis", "rediss", "unix", "redis+sentinel"), "the queue's server", secret=True)
    log_level: str = key("info", one_of("debug", "info", "warning", "error", "critical"), "lowest level that is logged")
    log_format: str = key("json", one_of("json", "console"), "json for programs, console for people")


@dataclass(frozen=True, kw_only=True)
class ApiKeys:
    api_host: str = key("127.0.0.1", _HOST, "address the API listens on")
    api_port: int = key("13000", whole(1, 65_535), "port the API listens on")
    api_workers: int = key("2", whole(1, 256), "processes that serve the API, each with its own scheduler")
    api_tls_cert_file: str = key("", or_empty(_PATH), "the API's certificate chain (PEM); empty: plain HTTP")
    api_tls_key_file: str = key("", or_empty(_PATH), "the private key of API_TLS_CERT_FILE, without a passphrase")
    api_trusted_proxies: tuple[str, ...] = key("", _PROXIES, "proxies whose X-Forwarded-For header is trusted")
    xterm_path: str = key("/usr/share/nodejs/xterm", _PATH, "directory of xterm.js, for the web console's terminal")
    novnc_path: str = key("", or_empty(_PATH), "directory of noVNC; not set: /usr/share/novnc, else /opt/sf/novnc")
    auth_secret: str = key(None, _SECRET, "signs the tokens; the same on all API machines", secret=True)
    metrics_token: str = key(None, _SECRET, "bearer token that opens /metrics and nothing else", secret=True)
    metrics_guests_max: int = key("0", whole(0, 10_000), "guests whose load /metrics shows, with their names")
    snapshots_path: str = key("/var/lib/sf/snapshots", _PATH, "directory of snapshots; all control hosts must share it")
    snapshots_reservation_gb: Decimal = key("5", decimal(0, 10**7), "disk in GiB kept free in SNAPSHOTS_PATH")
    admin_key_file: str = key(
        "/var/lib/sf/admin.key", _PATH, "file with the key of namespace system; created at the first start, mode 0600"
    )


@dataclass(frozen=True, kw_only=True)
class ControlKeys:
    spawn_command: str = key("", _TEXT, "for AUTO_SPAWN: the command that creates a node, or entry-point:NAME")
    fence_file: str = key("", or_empty(_PATH), "for sf-reconciler: the file with each node's fence agent and options")
    notify_file: str = key("", or_empty(_PATH), "for sf-reconciler: the file with the URLs that get notifications")
    notify_heartbeat_url: str = key(
        None, or_empty(_url("https", "http")), "the leading reconciler calls it each minute while it works", secret=True
    )
    ceph_blocklist_user: str = key("fleet-blocklist", _CEPH_USER, "for sf-reconciler: the Ceph user that blocks nodes")
    ceph_blocklist_key_file: str = key("", or_empty(_PATH), "for sf-reconciler: file with that user's bare key")


MACHINE_KEYS = (
    keys_of(NodeKeys, Scope.NODE)
    | keys_of(ProcessKeys, Scope.PROCESS)
    | keys_of(ApiKeys, Scope.API)
    | keys_of(ControlKeys, Scope.CONTROL_FILE)
)
