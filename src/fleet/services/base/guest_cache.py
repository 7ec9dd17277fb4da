"""Reading the guests of nodes for the restart planner, and each process's cache of them for `SURVIVE=node`."""

import json
import threading
from collections.abc import Callable, Collection, Mapping
from typing import Any, Final
from weakref import WeakValueDictionary

from fleet.ledger.capacity import survival_proof
from fleet.ledger.capacity.charges import holdings_of
from fleet.ledger.db.database import Database
from fleet.ledger.nodes import abilities, guest_rows
from fleet.ledger.nodes.guest_rows import GuestRow, Version
from fleet.ledger.records import images
from fleet.model.capacity.resources import CELL_MEMORY, CORES, HUGE_PAGES, Amounts
from fleet.model.capacity.supply import totals_of
from fleet.model.config.cluster_config import ClusterConfig
from fleet.model.disks import DEFAULT_POOL, disks_from_json, gb_by_pool
from fleet.model.errors import InvalidRequest
from fleet.model.hardware.hardware import is_device, options_of
from fleet.model.instances.request_traits import Role
from fleet.model.lifecycle import Origin
from fleet.model.networks.network_access import reported_network
from fleet.model.nodes.node import Offer
from fleet.model.request import PlacementRequest, Reason, fields_with, guest_needs, image_needs, parse_placement_request
from fleet.placement.fleet_columns import FleetColumns, NodeIndex
from fleet.placement.moves.guests_by_node import Guest, GuestsByNode, Needs
from fleet.placement.moves.margins import Margins
from fleet.placement.stage import all_strategies
from fleet.services.base.view_cache import ViewCache

REUSE_SECONDS: Final = 0.5  # a proof by the bound may rest on guests that were read this long ago
RECOUNT_SECONDS: Final = 10.0  # for what raises no generation: a worker's abilities, a sample that grows stale
# A restart does not depend on these fields of a request.
_IGNORED: Final = {*fields_with(Role.NONE, Role.LABEL, Role.ONE_OFF), "machine"}


class GuestReader:
    """Keeps `guests_by_node` up to date. It reads only changed guests, and parses equal requests once."""

    def __init__(self, db: Database, frame: FleetColumns) -> None:
        self._db = db
        self.guests_by_node = GuestsByNode(abilities.listing(db), frame.nodes, frame.config)
        self._guests: dict[int, dict[Version, Guest]] = {}  # by node id
        self._needs: WeakValueDictionary[str, Needs] = WeakValueDictionary()
        self._image_needs: dict[tuple[str | None, bool], Any] = {}

    def read(self, node_ids: Collection[int]) -> None:
        node_index = self.guests_by_node.node_index
        names = {node_id: node_index.name_of(node_id) for node_id in node_ids}
        versions = guest_rows.versions(
            self._db, [node_id for node_id in names if names[node_id] in self.guests_by_node.origins]
        )
        unknown = [
            version[0]
            for node_id, listed in versions.items()
            for version in listed
            if version not in self._guests.get(node_id, ())
        ]
        rows = {row.charge_id: row for row in guest_rows.guests(self._db, unknown)}
        for node_id, listed in versions.items():
            home = names[node_id] or ""
            known = self._guests.get(node_id, {})
            guests = {
                version: known.get(version) or self._guest(rows[version[0]], home)
                for version in listed
                if version in known or version[0] in rows  # else it was released between the two reads
            }
            self._guests[node_id] = guests
            self.guests_by_node.put(home, list(guests.values()))

    def needs(self, body: Mapping[str, Any], namespace: str, amounts: Amounts) -> Needs:
        """Return what the restart of an instance asks for. `body` is its request as JSON.

        The size comes from `amounts`, except for cores, pages and a root disk outside `default`.
        """
        config = self.guests_by_node.config
        restart = {name: value for name, value in body.items() if name not in _IGNORED}
        if (affinity := (body.get("metadata") or {}).get("affinity")) is not None:
            restart["affinity"] = affinity
        if restart.get("strategy") not in all_strategies():
            restart.pop("strategy", None)
        if not restart.get("dedicated") and not restart.get("huge_pages_mb"):
            restart["cpus"] = amounts.cpus
            restart["memory_mb"] = max(1, amounts.memory_mb - config.instance_overhead_mb)  # the stages add it again
        if body.get("pool", DEFAULT_POOL) == DEFAULT_POOL:
            beside_root_gb = gb_by_pool(disks_from_json(body.get("data_disks")))[DEFAULT_POOL]
            restart["disk_gb"] = max(0, amounts.disk_gb - beside_root_gb)
        restart |= {
            "namespace": namespace,
            "reason": str(Reason.EVACUATE),
            "placement": {"labels": (body.get("placement") or {}).get("labels", {})},  # a pin moves along
        }
        text = json.dumps(restart, sort_keys=True)
        needs = self._needs.get(text)
        if needs is None:
            needs = Needs(parse_placement_request(restart), config)
            self._needs[text] = needs
        return needs

    def _guest(self, row: GuestRow, home: str) -> Guest:
        source = self.guests_by_node.abilities[home]
        has_network_root = source.is_network_pool(row.request.get("pool", DEFAULT_POOL))
        image_key = (row.image_id, has_network_root)
        if image_key not in self._image_needs:
            image = images.by_id(self._db, row.image_id) if row.image_id else None
            of_image = image_needs(image, has_network_root=has_network_root)
            self._image_needs[image_key] = of_image and of_image.model_dump()
        holdings = holdings_of(row.holdings)
        held = totals_of(holdings)
        body = {
            **row.request,
            **options_of(holdings),
            "cpus": held[CORES] or row.cpus,
            "memory_mb": held[HUGE_PAGES] or held[CELL_MEMORY] or row.memory_mb,
            "device_names": sorted({holding.name for holding in holdings if is_device(holding)}),
            "disk_gb": row.root_gb,
            "gpus": row.gpus,
            "gpu_kind": row.gpu_kind,
            "gpu_profile": row.gpu_profile,
            **guest_needs(row.guest),
            "image_needs": self._image_needs[image_key],
        }
        if self.guests_by_node.config.needs_present_network and not body.get("networks"):
            nodes = self.guests_by_node.node_index
            offer = nodes.attributes[nodes.index[home]].offer or Offer()
            body["present_network"] = reported_network(row.guest) or offer.default_network
        amounts = Amounts(cpus=row.cpus, memory_mb=row.memory_mb, disk_gb=row.disk_gb, instances=row.instances)
        unrecoverable = None
        try:
            needs = self.needs(body, row.namespace, amounts)
        except InvalidRequest:
            needs = Needs(PlacementRequest(cpus=1, memory_mb=1), self.guests_by_node.config)
            unrecoverable = "its stored request is not valid"
        if row.origin is Origin.ADOPTED:
            unrecoverable = "fleet does not manage the disks of an adopted guest"
        elif (
            row.origin is Origin.REBUILT
            and row.image
            and not row.image_id
            and self.guests_by_node.abilities[home].has_worker
        ):
            unrecoverable = f"the ledger was rebuilt without image {row.image}"
        return Guest(
            uuid=row.uuid,
            name=row.name,
            namespace=row.namespace,
            home=home,
            tags=row.request.get("tags") or {},
            amounts=amounts,
            needs=needs,
            holdings=holdings,
            moving_to=self.guests_by_node.node_index.name_of(row.incoming_id),
            protected=row.protected,
            unrecoverable=unrecoverable,
        )


class GuestCache:
    """The guests of all nodes, read at the first growth under `SURVIVE=node`. Hold `lock` for every use."""

    def __init__(self, db: Database, views: ViewCache, elapsed: Callable[[], float]) -> None:
        self._db = db
        self._views = views
        self._elapsed = elapsed
        self.lock = threading.Lock()
        self.reader: GuestReader
        self.margins: Margins
        self.seen = 0  # the number of the latest growth that the cache is sure to include
        self.read_at = float("-inf")
        self._counted_at = float("-inf")
        self._config: ClusterConfig | None = None
        self._node_index: NodeIndex | None = None
        self._generations: dict[int, int] = {}

    def update(self, known: FleetColumns, *, growths: int, exact_since: float | None = None) -> None:
        """Catch up, unless a proof by the bound for this many `growths` can do without.

        `known` is the caller's view. `exact_since` demands all growths, and a read that began after that time.
        """
        now = self._elapsed()
        latest = survival_proof.read(self._db)  # first, so that the reads below include what it counts
        unseen = latest.growths - self.seen
        is_declared = known.nodes is self._node_index and known.config == self._config
        if is_declared and latest.last_tight_growth <= self.seen and now - self.read_at < REUSE_SECONDS:
            is_complete = unseen == 0 and (exact_since is None or self.read_at > exact_since)
            # The other half of the window is for the growths that commit before this one.
            is_close = exact_since is None and 0 < unseen <= self.margins.window // 2 - growths
            if is_complete or is_close:
                return
        self._node_index = None  # if a read fails, the next call must not rely on this one
        generations = guest_rows.generations(self._db)
        if known.config != self._config:
            self._config = None
            self.reader = GuestReader(self._db, self._read_frame())
            self._generations = {}
        guests_by_node = self.reader.guests_by_node
        changed = {node_id for node_id, _ in generations.items() ^ self._generations.items()}
        is_new_node = any(
            guests_by_node.node_index.name_of(node_id) not in guests_by_node.origins for node_id in changed
        )
        if not is_declared or is_new_node or now - self._counted_at >= RECOUNT_SECONDS:
            guests_by_node.declare(abilities.listing(self._db), self._read_frame().nodes)
            self.margins = Margins(guests_by_node, self._read_frame)
            self._counted_at = now
        self.reader.read(changed)
        self.margins.renew(len(changed))
        self._generations = {
            node_id: generation
            for node_id, generation in generations.items()
            if node_id in guests_by_node.node_index.by_id
        }
        self._config = guests_by_node.config
        self._node_index = known.nodes
        self.seen = latest.growths
        self.read_at = now

    def _read_frame(self) -> FleetColumns:
        return self._views.peek().frame
