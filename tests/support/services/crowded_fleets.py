"""Random small fleets with claims, quotas, hardware, pools and rules, and requests that they often refuse."""

from contextlib import suppress

from fleet.ledger.capacity import cluster, failure_reserve
from fleet.ledger.quotas import quota_counters
from fleet.ledger.records import instances
from fleet.ledger.records.access import namespaces
from fleet.services.operations.creation.create import Created
from tests.support.ledger import fleet_setup
from tests.support.ledger.quota_setup import set_quota
from tests.support.placement.cell_offers import DEVICE, cell
from tests.support.services import placement_setup
from tests.support.services.remedy_trials import TENANTS, Rejected, Request

NO_DB = {"resource": "virtual_machine", "operator": "has_not", "tags": {"role": "db"}}
LIMITS_MAX = {"dedicated-cpus": 6, "huge-pages-mb": 4096, DEVICE: 2, "licence": 3, "gpus": 2, "pool/bulk": 60}


def build(site, draw):
    """Fill an empty ledger, and return its instances."""
    placement_setup.context(
        site.db,
        survive=draw.choice(["none", "node"]),
        claim_enforcement=draw.choice(["hard", "hard", "hard", "advisory"]),
        cpu_overcommit_ratio=draw.choice(["1", "2"]),
        ram_overcommit_ratio=draw.choice(["1", "1.337", "3"]),
        instance_overhead_mb=draw.choice(["0", "64"]),
        affinity_matching="enforced",
        show_nodes_to_tenants="true",
        node_metrics_max_age_seconds="600",
    )
    for name in ("system", *TENANTS):
        namespaces.ensure(site.db, name)
    site.restart()
    storage = draw.choice([None, None, None, "nfs"])
    bulk_storage = draw.choice(["", "filer"])
    for number in range(draw.randint(3, 5)):
        add_node(site, draw, number, storage, bulk_storage)

    uuids = []
    for number in range(draw.randint(8, 22)):
        outcome = placement_setup.create(site.ctx, guest(draw, scale=1), draw.choice(TENANTS), name=f"vm-{number}")
        if isinstance(outcome, Created):
            uuids.append(outcome.uuid)
    for uuid in uuids:
        state = draw.choice(["running", "stopped"])
        fleet_setup.execute(site.db, "UPDATE instances SET state = :state WHERE uuid = :uuid", state=state, uuid=uuid)
    for table in ("operations", "events", "decisions"):
        fleet_setup.execute(site.db, f"DELETE FROM {table}")
    guests = [instances.get(site.db, uuid) for uuid in uuids]
    for namespace in draw.sample(TENANTS, draw.randint(1, 2)):
        add_claim(site, draw, namespace)
    if draw.random() < 0.4:
        site.admin("POST", f"/nodes/n{draw.randrange(3)}/cordon")
    return guests


def add_node(site, draw, number, storage, bulk_storage):
    """The first node has some of everything."""

    def has(share):
        return number == 0 or draw.random() < share

    memory_mb = 1024 * draw.randint(8, 20)
    cells = [
        cell(
            position,
            draw.randint(1, 4),
            memory_mb=memory_mb // 2,
            pages_mb={size_mb: 1024 * draw.randint(1, 4) for size_mb in (2, 1024)},
            groups=[draw.choice([1, 1, 2]) for _ in range(draw.randint(position, 2))],
        )
        for position in range(2 if has(0.6) else 0)
    ]
    declared = {
        "labels": {"rack": draw.choice("abc")} if has(0.8) else {},
        "custom_resources": {"licence": draw.randint(1, 4)} if has(0.5) else {},
        "gpu_count": draw.randint(1, 3) if has(0.4) else 0,
    }
    site.add_node(
        f"n{number}",
        declared,
        cpus=draw.randint(4, 12),
        cpu_max_per_instance=16,
        memory_mb=memory_mb,
        disk_gb=200 if storage else draw.randint(40, 100),
        pools={"bulk": (100 if bulk_storage else draw.randint(20, 70), bulk_storage)} if has(0.7) else {},
        cells=cells,
        storage=storage,
    )


def add_claim(site, draw, namespace):
    """Claim the namespace's use, and between little and all of what is left."""
    left = cluster.view(site.db).left
    if site.ctx.configuration().survive == "node":
        reserve = failure_reserve.read(site.db, 600)
        left |= {name: min(left[name], amount) for name, amount in reserve.headroom.items() if name in left}
    held = fleet_setup.rows(site.db, "SELECT * FROM charges WHERE namespace = :namespace", namespace=namespace)
    body = {
        f"limit_{name}": sum(row[name] for row in held) + int(max(0, amount) * draw.choice([0.1, 0.4, 0.7, 1]))
        for name, amount in left.items()
    }
    body["limit_resources"] = {name: draw.randint(0, most) for name, most in LIMITS_MAX.items() if draw.random() < 0.5}
    with suppress(Rejected):  # beside the first claim, the failure reserve may leave too little
        site.admin("POST", f"/auth/namespaces/{namespace}/claims", {**body, "expires_in_seconds": 3600})


def add_quota(site, draw, namespace):
    """Limit three things to about their use."""
    used = quota_counters.charged(site.db, namespace)
    room = {"cpus": 5, "memory_mb": 6000, "disk_gb": 30, "instances": 2, "dedicated-cpus": 2, "licence": 1, "gpus": 1}
    limits = {name: max(0, used[name] + draw.randint(-1, room[name])) for name in draw.sample(list(room), 3)}
    set_quota(site.db, namespace, **limits)


def amount(draw, most, scale):
    return draw.randint(1, most * draw.choice([1, 1, scale]))


def guest(draw, scale):
    size = {
        "cpus": amount(draw, 3, scale),
        "memory_mb": 1024 * amount(draw, 4, scale),
        "disk_gb": amount(draw, 12, scale),
    }
    disk = {"name": "data", "size_gb": amount(draw, 15, scale), "pool": draw.choice(["default", "bulk"])}
    options = [
        (0.25, "dedicated", True),
        (0.15, "huge_pages_mb", draw.choice([2, 1024])),
        (0.3, "custom_resources", {draw.choice([DEVICE, "licence"]): amount(draw, 1, scale)}),
        (0.08, "gpus", amount(draw, 1, scale)),
        (0.3, "data_disks", [disk]),
        (0.1, "pool", "bulk"),
        (0.3, "tags", {"role": "db"}),
        (0.15, "placement_rules", [NO_DB | draw.choice([{}, {"within": "rack"}])]),
        (0.06, "affinity", {draw.choice(["require_with_tag", "require_without_tag"]): ["role=db"]}),
        (0.2, "placement", draw.choice([{"node": f"n{draw.randrange(3)}"}, {"labels": {"rack": draw.choice("abc")}}])),
    ]
    return size | {name: value for share, name, value in options if draw.random() < share}


def request(draw, guests):
    kind = draw.choice(["create", "create", "resize", "resize", "migrate", "migrate", "disk"]) if guests else "create"
    if kind == "create":
        return Request(kind, draw.choice(TENANTS), "POST", "/instances", guest(draw, scale=4))
    instance = draw.choice(guests)
    method, path, body = {"resize": resize, "migrate": migration, "disk": disk_change}[kind](draw, instance)
    namespace = "system" if "node" in body else instance.namespace
    return Request(kind, namespace, method, f"/instances/{instance.uuid}{path}", body)


def resize(draw, instance):
    changes = {
        "cpus": draw.randint(1, 14),
        "memory_mb": 1024 * draw.randint(1, 18),
        "disk_gb": instance.disk_gb + draw.randint(1, 70),
        "custom_resources": {draw.choice([DEVICE, "licence"]): draw.randint(1, 4)},
    }
    if instance.is_off:
        changes |= {"dedicated": not instance.hardware_options["dedicated"], "huge_pages_mb": draw.choice([0, 2, 1024])}
    return "POST", "/resize", dict(draw.sample(list(changes.items()), draw.randint(1, 2)))


def migration(draw, _instance):
    return "POST", "/migrate", draw.choice([{}, {"node": f"n{draw.randrange(3)}"}])


def disk_change(draw, instance):
    size_gb = draw.randint(16, 80)
    disk = instance.disks[-1]
    changes = [
        ("POST", "/disks", {"name": "more", "size_gb": size_gb, "pool": draw.choice(["default", "bulk"])}),
        ("POST", f"/disks/{disk.name}/move", {"pool": "bulk" if disk.pool == "default" else "default"}),
    ]
    if instance.data_disks:
        changes.append(("PATCH", "/disks/data", {"size_gb": size_gb}))
    return draw.choice(changes)
