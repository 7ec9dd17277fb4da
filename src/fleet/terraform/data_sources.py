"""The data sources. Each kind of object has one that looks it up, and one that lists those that match its filters.

A look-up that finds nothing is an error, and an empty list is none. Lists are sorted by name, so their order is stable.
"""

from abc import abstractmethod
from collections.abc import Collection, Mapping, Sequence
from typing import Any, ClassVar, Final

from tf.iface import DataSource, ReadDataContext
from tf.schema import Attribute, Schema
from tf.types import List, Map, TfType
from tf.utils import Diagnostics

from fleet.client import Client, Image, Instance, Node, NotFound
from fleet.model.base.arch import parse_arch
from fleet.model.image import Firmware, ImageFormat
from fleet.model.input_errors import invalid, shown
from fleet.model.nodes.node import NodeState, Scheduling
from fleet.model.spelling import did_you_mean, suggestion
from fleet.names import SYSTEM
from fleet.terraform import data_disks
from fleet.terraform.attributes import BOOLEAN, NUMBER, NUMBER_MAP, TEXT, TEXT_MAP, TEXTS, Record, State, without_nulls
from fleet.terraform.connection import Connection
from fleet.terraform.problems import Problem, reporting

SUGGESTED_FROM_MAX: Final = 500

INSTANCE: Final[Mapping[str, TfType]] = {
    **dict.fromkeys(("id", "name", "namespace", "state", "node", "image", "arch", "region", "pool"), TEXT),
    **dict.fromkeys(("cpus", "memory_mb", "disk_gb", "gpus"), NUMBER),
    **dict.fromkeys(("networks", "addresses", "mac_addresses", "cdroms"), TEXTS),
    **dict.fromkeys(("tags", "ports"), TEXT_MAP),
    "data_disks": Map(data_disks.RECORD),
    "custom_resources": NUMBER_MAP,
    "protected": BOOLEAN,
    "protected_by": TEXT,
    "created_by": TEXT,
}
IMAGE: Final[Mapping[str, TfType]] = {
    **dict.fromkeys(("id", "name", "format", "arch", "firmware", "sha256", "created_at"), TEXT),
    **dict.fromkeys(("min_disk_gb", "size_bytes"), NUMBER),
}
NODE: Final[Mapping[str, TfType]] = {
    **dict.fromkeys(("id", "name", "state", "scheduling", "region", "arch", "backend", "gpu_kind"), TEXT),
    "labels": TEXT_MAP,
    "gpu_count": NUMBER,
    "custom_resources": NUMBER_MAP,
    "storage_pools": TEXTS,
}


def _filter(name: str, kind: TfType, description: str) -> Attribute:
    return Attribute(name, kind, description, optional=True)


def _outputs(fields: Mapping[str, TfType], *arguments: str) -> list[Attribute]:
    return [Attribute(name, kind, computed=True) for name, kind in fields.items() if name not in arguments]


def _list_outputs(name: str, fields: Mapping[str, TfType]) -> list[Attribute]:
    return _outputs({name: List(Record(**fields)), "names": TEXTS})


class FleetDataSource(DataSource):
    NAME: ClassVar[str]
    ATTRIBUTES: ClassVar[Sequence[Attribute]]

    def __init__(self, connection: Connection) -> None:
        self.connection = connection

    @classmethod
    def get_name(cls) -> str:
        return cls.NAME

    @classmethod
    def get_schema(cls) -> Schema:
        return Schema(attributes=list(cls.ATTRIBUTES))

    def validate(self, diags: Diagnostics, type_name: str, config: State) -> None:
        """`read` checks the values, which are all known by then."""

    @reporting
    def read(self, ctx: ReadDataContext, config: State) -> State:
        given = {name: value for name, value in config.items() if value is not None}
        for name, value in given.items():
            if value == "" and name != "region":  # the API would take it for no filter
                raise invalid(name, "must not be empty; leave it out, or write null")
        return config | self.find(self.connection.client, without_nulls(given)) | given

    @abstractmethod
    def find(self, client: Client, given: State) -> State:
        """Return the outputs for the arguments that are set."""


class InstanceSource(FleetDataSource):
    NAME = "instance"
    ATTRIBUTES = (
        Attribute("name", TEXT, "Give this or `id`", optional=True, computed=True),
        Attribute("id", TEXT, "The uuid", optional=True, computed=True),
        Attribute("namespace", TEXT, "Of the name; default: the provider's", optional=True, computed=True),
        *_outputs(INSTANCE, "name", "id", "namespace"),
    )

    def find(self, client: Client, given: State) -> State:
        if given.keys() not in ({"id"}, {"name"}, {"name", "namespace"}):
            raise Problem("give either name, with or without namespace, or only id")
        if "id" in given:
            return _of_instance(_instance_with_id(client, given["id"]))
        namespace = given.get("namespace", client.namespace)
        instance = client.instances.find(given["name"], namespace=namespace)
        if instance is None:
            names = [other.name for other in client.instances.list(namespace=namespace, limit=SUGGESTED_FROM_MAX)]
            message = f"the namespace {namespace} has no instance called {given['name']}"
            raise Problem(message + suggestion(given["name"], names), "List them: fleet instance list")
        return _of_instance(instance)


class InstancesSource(FleetDataSource):
    NAME = "instances"
    ATTRIBUTES = (
        _filter("namespace", TEXT, "Default: the provider's"),
        _filter("all_namespaces", BOOLEAN, "Those of every tenant; admin only"),
        _filter("tags", TEXT_MAP, "Only those with all these tags"),
        _filter("tag_keys", TEXTS, "Only those with all these tags, of any value"),
        _filter("state", TEXT, "Such as `running`; default: all but `deleted`"),
        _filter("node", TEXT, "Only those on this node"),
        *_list_outputs("instances", INSTANCE),
    )

    def find(self, client: Client, given: State) -> State:
        namespace = given.get("namespace", client.namespace)
        if given.get("all_namespaces"):
            if "namespace" in given:
                raise Problem("namespace and all_namespaces exclude each other; keep one of them")
            _require_admin(client, "all namespaces")
            namespace = None
        tags = dict.fromkeys(given.get("tag_keys", ())) | given.get("tags", {})
        found = client.instances.list(namespace=namespace, tags=tags, state=given.get("state"), node=given.get("node"))
        return _listed("instances", list(map(_of_instance, found)))


class ImageSource(FleetDataSource):
    NAME = "image"
    ATTRIBUTES = (Attribute("name", TEXT, required=True), *_outputs(IMAGE, "name"))

    def find(self, client: Client, given: State) -> State:
        try:
            return _of_image(client.images.get(given["name"]))
        except NotFound as refusal:
            raise _missing("image", given["name"], refusal) from None


class ImagesSource(FleetDataSource):
    NAME = "images"
    ATTRIBUTES = (
        _filter("name_prefix", TEXT, "Only those whose name starts with this"),
        _filter("arch", TEXT, "amd64 or arm64"),
        _filter("firmware", TEXT, "bios or uefi"),
        _filter("format", TEXT, "qcow2, raw, iso or kernel"),
        *_list_outputs("images", IMAGE),
    )

    def find(self, client: Client, given: State) -> State:
        wanted = _wanted_values(given, {"firmware": list(Firmware), "format": list(ImageFormat)})
        images = [
            _of_image(image) for image in client.images.list() if image.name.startswith(given.get("name_prefix", ""))
        ]
        return _listed("images", [image for image in images if _has(image, wanted)])


class NodeSource(FleetDataSource):
    NAME = "node"
    ATTRIBUTES = (Attribute("name", TEXT, required=True), *_outputs(NODE, "name"))

    def find(self, client: Client, given: State) -> State:
        _require_nodes_visible(client)
        try:
            return _of_node(client.nodes.get(given["name"]))
        except NotFound as refusal:
            raise _missing("node", given["name"], refusal) from None


class NodesSource(FleetDataSource):
    NAME = "nodes"
    ATTRIBUTES = (
        _filter("labels", TEXT_MAP, "Only those with all these labels"),
        _filter("state", TEXT, "Such as `active` or `missing`"),
        _filter("scheduling", TEXT, "enabled, cordoned or draining"),
        _filter("region", TEXT, "Only those in this region"),
        _filter("arch", TEXT, "amd64 or arm64"),
        *_list_outputs("nodes", NODE),
    )

    def find(self, client: Client, given: State) -> State:
        _require_nodes_visible(client)
        states = [state for state in NodeState if state is not NodeState.DELETED]
        wanted = _wanted_values(given, {"state": states, "scheduling": list(Scheduling)})
        nodes = [_of_node(node) for node in client.nodes.list() if _has(node.labels, given.get("labels", {}))]
        return _listed("nodes", [node for node in nodes if _has(node, wanted)])


DATA_SOURCES: Final = (InstanceSource, InstancesSource, ImageSource, ImagesSource, NodeSource, NodesSource)


def _instance_with_id(client: Client, uuid: str) -> Instance:
    missing = Problem(f"no instance has the id {uuid}", "List them: fleet instance list", "For a name, use name.")
    try:
        instance = client.instances.get(uuid)
    except NotFound:
        raise missing from None
    if instance.state == "deleted" or instance.uuid != uuid.lower():  # the API takes a name too
        raise missing
    return instance


def _missing(kind: str, name: str, refusal: NotFound) -> Problem:
    similar = did_you_mean(refusal.problem.get("nearest", []))
    return Problem(f"no {kind} is called {name}{similar}", f"List them: fleet {kind} list")


def _require_nodes_visible(client: Client) -> None:
    _require_admin(client, "nodes", "A tenant chooses the nodes of an instance with node_labels or region.")


def _require_admin(client: Client, subject: str, *hints: str) -> None:
    caller = client.permissions()
    if not caller.admin:
        message = (
            f"only the admin can see {subject}, and the provider is logged in to {client.namespace} as {caller.role}"
        )
        raise Problem(message, f"Use a key of an owner or a viewer of {SYSTEM}, without a tag.", *hints)


def _wanted_values(given: State, choices: Mapping[str, Collection[str]]) -> State:
    """Return the filters that an output must equal. A misspelled value would silently give an empty list."""
    for name, values in choices.items():
        if name in given and given[name] not in values:
            raise invalid(name, f"must be one of {', '.join(values)}, not {shown(given[name])}")
    wanted = {name: given[name] for name in (*choices, "region") if name in given}
    if "arch" in given:
        try:
            wanted["arch"] = parse_arch(given["arch"])
        except ValueError as error:
            raise invalid("arch", str(error)) from None
    return wanted


def _has(values: Mapping[str, Any], wanted: Mapping[str, Any]) -> bool:
    return all(values.get(name) == value for name, value in wanted.items())


def _listed(name: str, items: list[State]) -> State:
    ordered = sorted(items, key=lambda item: (item["name"], item["id"]))
    return {name: ordered, "names": [item["name"] for item in ordered]}


def _of_instance(instance: Instance) -> State:
    disks = {disk.name: {name: disk.raw[name] for name in data_disks.RECORD.fields} for disk in instance.data_disks}
    computed = {"id": instance.uuid, "addresses": instance.known_addresses, "data_disks": disks}
    return {name: instance.raw.get(name) for name in INSTANCE} | computed


def _of_image(image: Image) -> State:
    return {name: image.raw.get(name) for name in IMAGE} | {"id": image.name}


def _of_node(node: Node) -> State:
    return {name: node.raw.get(name) for name in NODE} | {"id": node.name, "storage_pools": sorted(node.storage_pools)}
