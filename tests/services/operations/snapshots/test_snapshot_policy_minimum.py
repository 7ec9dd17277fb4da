"""The cluster's policy is a minimum for tenants. Here it runs at 01:00-05:00 in UTC, and keeps three snapshots."""

import pytest

from fleet.services.conditions import of_guest_backups
from fleet.services.operations.snapshots.snapshot import take_snapshot
from fleet.services.upgrade_steps import backups
from tests.support.rigs import sites
from tests.support.rigs.disk_snapshots import set_limit, taken
from tests.support.rigs.nights import DAY, Nights
from tests.support.rigs.tenant import OWNER, SMALL, Tenant
from tests.support.services.probed import probed

pytestmark = pytest.mark.system

site = sites.site_on_emptied_ledger
HOUR = 3600
LEFT_OUT = {"name": "tmp", "size_gb": 1, "snapshot": False}
WEAKER_SETTINGS = [
    {"snapshot_policy": "off"},
    {"snapshot_every_seconds": 2 * DAY},
    {"snapshot_every_seconds": DAY, "snapshot_keep": 2},
]


@pytest.fixture
def nights(site):
    nights = Nights(site)
    nights.set_policy(keep=3)
    return nights


@pytest.fixture
def shop(site):
    return Tenant(site)


def coverage(shop):
    guests = shop.admin.get("/snapshot-coverage").json()["items"]
    return {guest["name"]: (guest["coverage"], guest["exception"]) for guest in guests}


def condition(site):
    found = probed(site.db, of_guest_backups.probe(site.db)).get("snapshots_below_policy")
    return found and found.sentence


def decide(shop, decision, **subject):
    return shop.admin.post(f"/snapshot-exceptions/{decision}", json=subject).raise_for_status().json()


@pytest.mark.usefixtures("nights")
def test_tenant_cannot_go_below_the_policy(site, shop):
    uuid = shop.guest(data_disks=[{"name": "data", "size_gb": 1}])
    before = shop.show(uuid)
    policies = [
        {"every_seconds": 366 * DAY, "keep": 1},
        {"every_seconds": DAY, "keep": 2},
        {"every_seconds": HOUR, "window": "01:00-01:01"},
        {"every_seconds": DAY, "window": "13:00-17:00"},
    ]
    requests = [("PATCH", "/snapshot-policy", policy) for policy in policies]
    requests += [("PATCH", f"/instances/{uuid}", settings) for settings in WEAKER_SETTINGS]
    rootless = {"disk_gb": 0, "data_disks": [{"name": "data", "size_gb": 1}]}
    for settings in (*WEAKER_SETTINGS, {"data_disks": [LEFT_OUT]}, rootless):
        body = {"name": "new", **SMALL, **settings}
        requests += [("POST", "/instances", body), ("POST", "/instances/batch", {"instance": body, "count": 2})]
    requests += [
        ("POST", f"/instances/{uuid}/disks", LEFT_OUT),
        ("PATCH", f"/instances/{uuid}/disks/data", {"snapshot": False}),
        ("PATCH", f"/instances/{uuid}/disks/data", {"snapshot": False, "dry_run": True}),
    ]

    for method, path, body in requests:
        refusal = shop.api.request(method, path, json=body)
        assert refusal.status_code == 403, (path, body, refusal.text)
        assert "(every 1d, keep 3, 01:00-05:00 UTC) is a minimum" in refusal.json()["detail"]

    assert shop.show(uuid) == before
    assert (site.count("instances"), site.count("snapshot_policies")) == (1, 1)


@pytest.mark.usefixtures("nights")
def test_own_schedule_is_no_bridge_to_off(shop):
    path = f"/instances/{shop.guest()}"
    shop.api.patch(path, json={"snapshot_every_seconds": HOUR, "snapshot_policy": "off"}).raise_for_status()

    assert shop.api.patch(path, json={"snapshot_every_seconds": 0}).status_code == 403


def test_frequent_schedule_does_not_rotate_the_history_away(shop, nights):
    uuid = shop.guest()
    for day in range(3):
        nights.run(day)
    history = [snapshot["uuid"] for snapshot in shop.snapshots()]

    with nights.at(2, "06:00"):
        shop.api.patch(f"/instances/{uuid}", json={"snapshot_every_seconds": HOUR, "snapshot_keep": 1})
    for time in ("08:00", "10:00", "12:00"):
        assert nights.run(2, time) == [uuid]
    own, *required = shop.snapshots()
    assert [snapshot["uuid"] for snapshot in required] == history
    assert [shop.api.delete(f"/snapshots/{one['uuid']}").status_code for one in (*required, own)] == [403] * 3 + [204]

    nights.run(3, "02:00")
    newest, *older = shop.snapshots()
    assert newest["required"]
    assert [snapshot["uuid"] for snapshot in older if snapshot["required"]] == history[:2]
    assert shop.admin.delete(f"/snapshots/{newest['uuid']}").status_code == 204


def test_tenant_may_keep_more_and_delete_what_it_has_added(shop, nights):
    shop.guest()
    policy = {"every_seconds": DAY, "keep": 5, "window": "00:30-06:00"}
    assert shop.api.patch("/snapshot-policy", json=policy).json()["exception"] is None

    for day in range(6):
        nights.run(day)

    assert [snapshot["required"] for snapshot in shop.snapshots()] == [True, True, True, False, False]


def test_changing_the_schedule_does_not_put_the_snapshot_off(shop, nights):
    uuid = shop.guest()
    nights.run(0)

    with nights.at(1, "03:00"):
        shop.api.patch(f"/instances/{uuid}", json={"snapshot_every_seconds": DAY - 1}).raise_for_status()

    assert nights.run(1, "03:00") == [uuid]


def test_tenants_limit_refuses_only_its_own_snapshots(site, shop, nights):
    uuid = shop.guest()
    taken(site, uuid)
    set_limit(site, "0")

    nights.run(0)

    assert [snapshot["required"] for snapshot in shop.snapshots()] == [True, False]
    assert shop.api.post(f"/instances/{uuid}/snapshots").json()["state"] == "snapshot_limit"


def test_policy_queues_behind_manual_snapshots_after_a_while(site, shop, nights):
    uuid = shop.guest()
    with nights.at(0, "01:00"):
        take_snapshot(site.context, uuid, None, None, by=OWNER.by)
        assert nights.start() == [uuid]

    with nights.at(0, "01:31"):
        assert nights.start() == [uuid, uuid]


def test_admins_exception_holds_but_is_not_lowered_or_copied(site, shop, nights):
    uuid = shop.guest(data_disks=[{"name": "tmp", "size_gb": 1}])
    path = f"/instances/{uuid}"
    shop.admin.patch(path, json={"snapshot_every_seconds": 7 * DAY, "snapshot_keep": 2}).raise_for_status()
    shop.admin.patch(f"{path}/disks/tmp", json={"snapshot": False}).raise_for_status()
    snapshot = taken(site, uuid)
    assert coverage(shop) == {"web": ("covered", "accepted")}

    assert shop.api.patch(path, json={"snapshot_every_seconds": 8 * DAY}).status_code == 403
    assert shop.api.patch(path, json={"snapshot_every_seconds": 6 * DAY, "snapshot_keep": 1}).status_code == 403
    assert shop.api.patch(path, json={"snapshot_every_seconds": 6 * DAY}).status_code == 200

    fork = shop.api.post(f"{path}/fork").raise_for_status().json()
    site.work()
    shop.delete(uuid)
    recreated = shop.recreate(snapshot.uuid)
    assert "the setting that takes a snapshot only every 7d" in recreated["not_restored"][-1]
    for copy in (shop.show(fork["uuid"]), shop.show(recreated["uuid"])):
        assert (copy["snapshot_every_seconds"], copy["data_disks"][0]["snapshot"]) == (0, True)
    assert condition(site) is None


def test_what_becomes_weaker_is_marked_until_the_admin_decides(site, shop):
    shop.api.patch("/snapshot-policy", json={"every_seconds": 366 * DAY, "keep": 1}).raise_for_status()
    settings = [{}, *WEAKER_SETTINGS, {"data_disks": [LEFT_OUT]}, {"snapshot_every_seconds": HOUR, "snapshot_keep": 1}]
    names = ["plain", "off", "slow", "few", "disk", "often"]
    uuids = {name: shop.guest(name, **fields) for name, fields in zip(names, settings, strict=True)}
    for uuid in uuids.values():
        taken(site, uuid)
    assert condition(site) is None

    Nights(site).set_policy(keep=3)

    weaker = dict.fromkeys(["plain", "slow", "few", "disk"], ("weaker", "undecided"))
    assert coverage(shop) == weaker | {"off": ("uncovered", "undecided"), "often": ("covered", None)}
    assert "the policy of namespace shop (every 366d, keep 1)" in condition(site)
    assert "the setting of shop/disk that leaves the disk tmp out of snapshots" in condition(site)
    assert condition(site) in backups.steps(site.db)[-1]
    assert shop.api.post("/snapshot-exceptions/accept", json={"namespace": "shop"}).status_code == 403

    assert decide(shop, "accept", instance=uuids["off"]) == {"namespace": "shop", "policy": False, "instances": ["off"]}
    assert "shop/off" not in condition(site)
    assert decide(shop, "accept", namespace="shop")["policy"]
    assert condition(site) is None
    assert coverage(shop)["plain"] == ("covered", "accepted")
    assert shop.api.patch("/snapshot-policy", json={"window": "01:00-01:01"}).status_code == 403

    assert decide(shop, "end", namespace="shop")["instances"] == ["disk", "few", "off", "slow"]
    assert coverage(shop) == dict.fromkeys(names, ("covered", None))
    assert len(shop.snapshots()) == len(names)


def test_acceptance_ends_once_the_guest_meets_the_minimum(shop, nights):
    path = f"/instances/{shop.guest()}"
    shop.admin.patch(path, json={"snapshot_every_seconds": 7 * DAY}).raise_for_status()
    shop.api.patch(path, json={"snapshot_every_seconds": DAY}).raise_for_status()

    nights.set_policy(every_seconds=HOUR)

    assert coverage(shop) == {"web": ("weaker", "undecided")}
