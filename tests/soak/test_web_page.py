"""The views and actions of the web console in Chromium, by keyboard at 390 px, against a whole control plane."""

import json
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from fleet.ledger.db.database import Database
from fleet.ledger.nodes import node_registry
from fleet.ledger.records import events
from fleet.model.access.actor import FLEET
from fleet.trial.control_plane import LocalControlPlane, command_path
from tests.hypervisor.image_files import digest, raw, serving
from tests.hypervisor.snapshot_files import IMAGE_CONTENT
from tests.servers import wait_until
from tests.support.api.served import METRICS, As
from tests.support.hosts.fence_agents import StandInAgent
from tests.support.ledger.fleet_setup import execute
from tests.support.programs.browser import Page, open_page

SIZE = {"cpu_threads": 16, "memory_mb": 16384, "disk_gb": 120, "faults": {"delays": {"migrate": 2.0}}}
SMALL = {"cpus": 1, "memory_mb": 64, "disk_gb": 1}


@pytest.fixture
def plane(tmp_path: Path) -> Iterator[LocalControlPlane]:
    with LocalControlPlane(
        state=tmp_path / "var", simulated=[{"name": name, **SIZE} for name in ("hv1", "hv2")]
    ) as running:
        yield running


@pytest.fixture
def admin(plane: LocalControlPlane) -> Iterator[As]:
    with As.login(plane.url, "system", (plane.state / "admin.key").read_text().strip()) as caller:
        yield caller


@pytest.fixture
def page(plane: LocalControlPlane, tmp_path: Path) -> Iterator[Page]:
    with open_page(plane.url, tmp_path) as tab:
        tab.sign_in("system", (plane.state / "admin.key").read_text())
        yield tab


def create(admin: As, name: str, **fields: Any) -> str:
    answer = admin.post("/instances", {**SMALL, "name": name, **fields})
    assert answer.status_code == 201, answer.text
    uuid: str = answer.json()["uuid"]
    wait_until(lambda: admin.get(f"/instances/{uuid}").json()["state"] == "running", seconds=60, what=name)
    return uuid


def act(page: Page, verb: str, preview: str, result: str, **inputs: str) -> None:
    page.activate(verb)
    for label, text in inputs.items():
        page.fill(label, text)
    page.sees(preview)
    page.activate(verb)
    page.sees(result)
    page.press("Escape")


def wait_for_texts(page: Page, selector: str, *texts: str) -> None:
    page.wait_for(f"$$('{selector}').map((element) => element.innerText).join() === {json.dumps(','.join(texts))}")


def test_life_of_an_instance(admin: As, page: Page) -> None:
    create(admin, "web", placement={"node": "hv1"})
    page.activate("web")

    act(page, "Stop", "60 seconds", "The guest has stopped")
    act(page, "Start", "boots on hv1", "The guest has started")
    act(page, "Reboot", "restarts on hv1", "was rebooted")
    act(page, "Resize", "This needs a restart", "was resized", Memory="2G")
    act(page, "Resize", "It fits", "2\xa0GiB\xa0disk. The rest applies at the next start", Disk="2G")
    wait_until(lambda: admin.get("/operations").json()["items"][0]["state"] == "done", seconds=60, what="the resize")
    act(page, "Migrate", "move to hv2", "The instance has moved", Destination="hv2")
    act(page, "Update", "This changes its tags", "role=web", Tags="role=web")
    act(page, "Fork", "new uuid", "web-fork")
    wait_for_texts(page, ".title .badge", "running")
    act(page, "Delete", "cannot undo", "The instance was deleted")

    (left,) = admin.get("/instances").json()["items"]
    assert (left["name"], left["node"], left["memory_mb"]) == ("web", "hv2", 2048)


def test_rescue_is_shown_until_the_stop(admin: As, page: Page, tmp_path: Path) -> None:
    image = tmp_path / "tools"
    image.write_bytes(IMAGE_CONTENT)
    admin.post("/images", {"name": "tools", "path": str(image)}).raise_for_status()
    page.visit(f"instances/{create(admin, 'db')}")
    act(page, "Stop", "60 seconds", "The guest has stopped")

    act(page, "Rescue", "charged in the pool default", "from the rescue image", Image="tools")

    page.sees("in a rescue with the image tools")
    page.open_tab("Snapshots")
    assert {"Reboot", "Migrate", "Fork", "Resize", "Take snapshot"} <= set(page.texts("button[aria-disabled=true]"))
    act(page, "Stop", "60 seconds", "The guest has stopped")
    wait_for_texts(page, ".title .badge", "stopped")


def test_resize_changes_and_gives_back_custom_resources(admin: As, page: Page) -> None:
    admin.put("/nodes/hv1", {"custom_resources": {"gbit": 10, "licence": 2}}).raise_for_status()
    page.visit(f"instances/{create(admin, 'db', custom_resources={'gbit': 5, 'licence': 1})}")
    act(page, "Resize", "It fits", "was resized", Memory="2G")
    page.sees("After next start")

    page.activate("Resize")
    page.sees("5\xa0gbit · 1\xa0licence at its next start. It migrates")
    page.fill("Custom resources", "licence=3")
    page.activate("Raise licence of hv1")
    page.activate("Apply")
    page.sees("It fits")
    page.activate("Resize")

    wait_until(lambda: admin.get("/instances/db").json()["custom_resources"] == {"licence": 3}, seconds=60, what="db")
    assert admin.get("/nodes/hv1").json()["custom_resources_used"] == {"gbit": 0, "licence": 3}


def test_instance_page_shows_the_decision_of_its_present_node(admin: As, page: Page) -> None:
    decision = "[aria-label=Decision]"
    page.visit(f"instances/{create(admin, 'web', placement={'node': 'hv1'})}?tab=placement")
    assert "hv1" in page.texts(f"{decision} .notice")[0]

    admin.post("/instances/web/migrate", {"node": "hv2"}).raise_for_status()

    page.wait_for(f"$('{decision}').innerText.includes('migrate:')")
    assert "hv2" in page.texts(f"{decision} .notice")[0]
    assert admin.get("/instances/web").json()["node"] == "hv2"


def test_several_instances_are_stopped_rebooted_started_and_deleted(admin: As, page: Page) -> None:
    for number in range(10):
        create(admin, f"web-{number}")
    page.visit("instances")

    page.toggle("web-3")
    act(page, "Stop", "asked to shut down", "1 done.")
    page.toggle("Select all")
    act(page, "Reboot", "Reboot 10 instances", "1 refused, 9 done.")
    act(page, "Start", "web-3", "1 done.")  # The refused one has stayed selected.
    assert {instance["state"] for instance in admin.get("/instances").json()["items"]} == {"running"}
    page.toggle("Select all")
    act(page, "Delete", "cannot undo", "10 done.")

    page.sees("No instances found")


def test_several_instances_are_migrated_and_saved(admin: As, page: Page) -> None:
    admin.post("/nodes/hv2/cordon")
    for number in range(5):
        create(admin, f"web-{number}")
    admin.post("/nodes/hv2/uncordon")
    create(admin, "web-5", placement={"node": "hv2"})
    page.visit("instances")

    page.toggle("Select all")
    act(page, "Migrate", "It is there already", "6 done.", Destination="hv2")
    assert {instance["node"] for instance in admin.get("/instances").json()["items"]} == {"hv2"}
    page.toggle("web-0")
    act(page, "Migrate", "keep running", "now on hv1")
    page.toggle("web-1")
    page.toggle("web-4")
    act(page, "Snapshot", "copied to the control plane", "2 done.")

    wait_for_texts(page, "tr:has([data-label^=Last] time) [data-label=Name] a", "web-1", "web-4")
    page.visit("instances?sort=-snapshot")
    page.wait_for("$$('[data-label^=Last]').map((cell) => cell.innerText.includes('ago')).lastIndexOf(true) === 1")


def test_resume_hard_reboot_and_restart_policy(plane: LocalControlPlane, admin: As, page: Page) -> None:
    page.visit("create")
    page.fill("Name", "web")
    page.activate("Waiting, sleep")
    page.choose("Restart", "on-failure")
    page.activate("Create")
    wait_for_texts(page, ".title .badge", "running")
    page.open_tab("Details")
    page.sees("after a crash or a kernel panic")
    with closing(Database(f"sqlite:///{plane.state / 'fleet.db'}")) as db:  # no watcher looks at simulated guests
        execute(db, "UPDATE instances SET pause_reason = 'io_error'")
    page.sees("usually full")
    act(page, "Resume", "continues on", "runs again")

    page.activate("Reboot")
    page.toggle("Cut the power")
    page.sees("loses what it has not saved")
    page.activate("Reboot")
    page.sees("was rebooted")
    page.press("Escape")
    assert admin.get("/instances/web/events?message=instance reboot requested").json()["items"][0]["payload"]["force"]
    page.activate("Update")
    page.activate("Shutdown and restart")
    page.toggle("Restart on failure")
    page.sees("This changes its restart policy")
    page.activate("Update")
    wait_until(lambda: admin.get("/instances/web").json()["restart"] == "no", seconds=60, what="the update")


def take_snapshot(admin: As, instance: str, name: str) -> None:
    admin.post(f"/instances/{instance}/snapshots", {"name": name}).raise_for_status()
    wait_until(lambda: admin.get(f"/snapshots/{name}").json()["state"] == "ready", seconds=60, what=name)


def test_tenant_takes_restores_exports_and_deletes_a_snapshot(
    plane: LocalControlPlane, admin: As, page: Page, tmp_path: Path
) -> None:
    admin.post("/auth/namespaces", {"name": "shop"})
    create(admin, "web", namespace="shop", cpus=2, disk_gb=3)
    create(admin, "foreign")
    take_snapshot(admin, "foreign", "secret")
    page.activate("Sign out")
    page.sign_in("shop", admin.post("/auth/namespaces/shop/keys", {"name": "web"}).json()["key"])
    page.visit("instances/web?tab=snapshots")

    act(page, "Take snapshot", "keeps running", "The snapshot is ready", Name="first")
    page.activate("Restore")
    page.activate("Stop web")
    page.activate("Stop")
    page.sees("The guest has stopped")
    page.press("Escape")
    page.sees("web loses all that it wrote since")
    page.activate("Replace the disk")
    page.sees("The snapshot was restored")
    page.press("Escape")

    page.visit("snapshots")
    assert page.texts("td:first-child a") == ["first"]
    page.activate("Export")
    page.activate("Download")
    page.sees("first.qcow2 is intact")
    page.press("Escape")
    snapshot = admin.get("/snapshots?namespace=shop").json()["items"][0]
    exported = tmp_path / "downloads" / "first.qcow2"
    wait_until(lambda: exported.exists() and exported.stat().st_size > 0, seconds=60, what="the download")
    assert digest(exported.read_bytes()) == snapshot["sha256"]

    page.activate("New instance")
    page.fill("Name", "copy")
    page.activate("Create")
    page.sees("“Recreate” on the snapshot's page")
    page.activate("Close")
    wait_for_texts(page, ".title .badge", "running")
    copy = admin.get("/instances?name=copy").json()["items"][0]
    assert (copy["snapshot"], copy["cpus"], copy["disk_gb"]) == (snapshot["uuid"], 2, 3)

    (stored,) = plane.state.glob(f"**/{snapshot['uuid']}/disk.qcow2")
    stored.write_bytes(stored.read_bytes()[::-1])
    page.activate("a snapshot")
    page.activate("Export")
    page.activate("Download")
    page.sees("is damaged")
    page.press("Escape")
    act(page, "Delete", "cannot undo", "No snapshots found")
    assert list(exported.parent.iterdir()) == [exported]


def test_deleted_guest_is_recreated(admin: As, page: Page) -> None:
    create(admin, "web", disk_gb=1, tags={"role": "db"})
    take_snapshot(admin, "web", "last")
    page.visit("snapshots/last")
    page.sees("New instance")
    assert "Recreate" not in page.texts("button")
    admin.delete("/instances/web").raise_for_status()
    wait_until(lambda: admin.get("/instances/web").status_code == 404, seconds=60, what="the delete")

    page.sees("Recreate")
    act(page, "Recreate", "gets all its settings back", "role")

    wait_for_texts(page, ".title .badge", "running")
    assert admin.get("/instances/web").json()["tags"] == {"role": "db"}


def test_create_with_addresses_and_a_schedule_that_an_update_ends(admin: As, page: Page) -> None:
    page.visit("create")
    page.fill("Name", "db")
    page.activate("More network options")
    page.fill("Fixed addresses", "lan,address=192.0.2.50")
    page.sees("needs the length of its prefix")
    page.fill("Fixed addresses", "lan,address=192.0.2.50/24,gateway=192.0.2.1,mac=02:00:00:12:34:56")
    page.activate("Scheduled snapshots")
    page.fill("Snapshot every", "24h")
    page.fill("Snapshots to keep", "3")
    page.activate("Create")

    page.sees("every 1d, keeping 3")
    page.open_tab("Details")
    page.sees("gateway 192.0.2.1")
    page.open_tab("Summary")
    assert admin.get("/instances/db").json()["networks"] == ["lan"]
    act(page, "Update", "changes its number of snapshots", "every 1d, keeping 5", **{"Snapshots to keep": "5"})
    act(page, "Update", "changes its snapshot interval", "Overview", **{"Snapshot every": "0"})
    assert admin.get("/instances/db").json()["snapshot_every_seconds"] == 0


def test_image_is_added_by_url_and_removed(plane: LocalControlPlane, admin: As, page: Page) -> None:
    content = raw()
    page.visit("images")
    with serving({"disk.raw": content}) as files:
        page.activate("Add by URL")
        page.fill("Name", "debian")
        page.fill("URL", f"{files.url}/absent")
        page.activate("Add")
        page.sees("404")
        page.fill("URL", f"{files.url}/disk.raw")
        page.activate("Add")
        page.sees(digest(content))
    assert not page.texts(".title .badge")

    (copy,) = plane.state.glob(f"**/{digest(content)}")
    copy.unlink()
    page.sees("depends on the URL")
    act(page, "Remove", "No new instance", "No images yet")
    assert admin.get("/images/debian").status_code == 404


def test_node_without_kvm_is_marked(plane: LocalControlPlane, admin: As, page: Page) -> None:
    admin.post("/nodes", {"name": "slow", "backend": "libvirt"})
    with closing(Database(f"sqlite:///{plane.state / 'fleet.db'}")) as db:
        node_registry.report_worker(db, "slow", {"emulated": True})

    page.visit("nodes?search=emulated")

    wait_for_texts(page, "h3", "slow")
    assert "emulated" in page.texts(".badge")
    page.activate("slow")
    page.sees("has no KVM")


def test_node_shows_its_memory_shortfall(admin: As, page: Page) -> None:
    admin.post("/nodes", {"name": "tight", "backend": "simulated"})
    admin.put("/nodes/tight/metrics", {"metrics": METRICS})
    admin.post("/instances", {"cpus": 1, "memory_mb": 4096, "disk_gb": 1, "placement": {"node": "tight"}})
    memory = {"memory_max": 2048, "memory_swap_mb": 1024, "memory_ksm_saved_mb": 324}
    admin.put("/nodes/tight/metrics", {"metrics": {**METRICS, **memory}})

    page.visit("nodes/tight")

    page.sees("KSM's savings by 700 MiB")


def test_cordon_drain_cancel_and_rebalance(admin: As, page: Page) -> None:
    admin.put("/admin/config/REBALANCE_REST_SECONDS", {"value": 0})
    page.visit("nodes/hv2")
    act(page, "Cordon", "takes no new", "hv2 is now cordoned")
    for number in range(4):
        create(admin, f"web-{number}", cpus=6)

    page.visit("nodes/hv1")
    act(page, "Drain", "0 of 4 instances can move", "4 waiting")
    act(page, "Cancel task", "No more moves", "Finished")
    page.visit("nodes/hv1")
    act(page, "Drain", "0 of 4", "4 waiting")
    page.visit("nodes/hv1")
    act(page, "Undrain", "The drain ends", "hv1 is now enabled")
    # Until the page has the button again, only the links to the earlier drains have its name.
    page.wait_for("$$('main button').some((button) => button.innerText === 'Drain')")

    admin.post("/nodes/hv2/uncordon")
    act(page, "Drain", "4 of 4", "4 of 4 moves done", Destinations="hv2", Parallel="2", Deadline="1h30m")
    page.visit("nodes/hv1")
    act(page, "Uncordon", "again", "hv1 is now enabled")
    page.visit("tasks")
    act(page, "Rebalance", "Imbalance", "2 of 2 moves done")

    assert len(admin.get("/instances?node=hv1").json()["items"]) == 2


def test_maintenance_is_run_to_its_end(admin: As, page: Page) -> None:
    create(admin, "web", placement={"node": "hv1"})
    page.activate("Menu")
    page.activate("Maintenance")
    page.activate("Start maintenance")
    page.sees("1 of 2 nodes can be emptied")
    page.sees("a pin holds web on it; the option “Move pinned instances too”")
    page.toggle("Move pinned")
    page.sees("2 of 2 nodes can be emptied, in 2 waves")
    page.activate("Start")

    page.sees("Ready for your work")
    first, second = page.texts("[data-label=Node]")
    act(page, "Done", "sent a new sample", f"Ready for your work: {second}")
    assert page.texts("[aria-label=Finished] [data-label=Node]") == [first]
    act(page, "Skip", "stays cordoned", "1 of 2 nodes finished; skipped")

    scheduling = {node["name"]: node["scheduling"] for node in admin.get("/nodes").json()["items"]}
    assert scheduling == {first: "enabled", second: "cordoned"}
    page.visit(f"audit?type=node&object={first}")
    page.sees("The work on the node was reported as done")


def test_timeline_folds_hourly_events_and_pages_without_a_gap(plane: LocalControlPlane, admin: As, page: Page) -> None:
    lines = "[aria-label=Events] .feed > li > details > summary"
    uuid = create(admin, "web")
    with closing(Database(f"sqlite:///{plane.state / 'fleet.db'}")) as db:
        for number in range(13):
            admin.call("PATCH", "/instances/web", {"tags": {"step": str(number)}}).raise_for_status()
            for _ in range(3):
                db.unit(lambda conn: events.record(conn, "instance", uuid, "usage", {}, by=FLEET))

    page.visit("instances/web?tab=events")

    *story, folded = page.texts(lines)
    assert len(story) == 12
    assert "tags from step=0 to step=1" in story[-1]
    assert folded == "39 routine events"
    page.activate("Next")
    page.sees("tags from none to step=0")
    assert len(page.texts(lines)) == 3


def test_fence_agent_is_tested_and_run(plane: LocalControlPlane, page: Page, tmp_path: Path) -> None:
    agent = StandInAgent(tmp_path, "hv1")
    reconciler = ["env", f"FLEET_FENCE_FILE={agent.file}", command_path("sf-reconciler")]
    plane.processes.children["sf-reconciler"].terminate()  # so that it gives up its lease
    plane.processes.children["sf-reconciler"].wait(60)
    plane.processes.start("sf-reconciler", reconciler)
    page.visit("nodes/hv1")

    page.activate("Fence")
    page.toggle("Only test")
    page.sees("only reads the power state")
    page.activate("Fence")
    page.sees("reads hv1 as on")
    page.press("Escape")
    act(page, "Fence", "guests die at once", "reads hv1 as off")

    wait_for_texts(page, "[data-label=Power]", "off", "on")
    assert agent.calls == ["status hv1", "off hv1", "status hv1"]


def test_evacuation_needs_the_fence_and_states_the_loss(plane: LocalControlPlane, admin: As, page: Page) -> None:
    admin.post("/nodes/hv2/cordon")
    create(admin, "db")
    create(admin, "saved")
    take_snapshot(admin, "saved", "nightly")
    admin.post("/nodes/hv2/uncordon")
    plane.processes.kill("sf-resources-simulated")
    admin.put("/admin/config/NODE_METRICS_MAX_AGE_SECONDS", {"value": 30})

    def only_hv1_is_missing() -> bool:
        admin.put("/nodes/hv2/metrics", {"metrics": METRICS})
        return bool(admin.get("/nodes/hv1").json()["state"] == "missing")

    wait_until(only_hv1_is_missing, seconds=120, what="hv1 is missing")
    page.visit("instances/db")
    wait_for_texts(page, ".title .badge", "running", "node missing")
    page.visit("nodes/hv1")
    page.activate("Evacuate")
    page.sees("0 of 2 instances can move")
    page.sees("the option “Restore” uses its snapshot nightly")
    page.toggle("Restore")
    page.sees("1 instance will go back by up to")
    assert [age.endswith(" old") for age in page.texts("[data-label=Snapshot]") if age] == [True]
    page.toggle("Rebuild")
    page.sees("1 instance will lose all data")
    page.activate("Evacuate")
    assert page.run("document.activeElement.name") == "fenced"
    assert page.texts("[data-label='Data lost']")
    admin.put("/nodes/hv2/metrics", {"metrics": METRICS})
    page.toggle("I have fenced")
    page.activate("Evacuate")

    page.sees("2 of 2 instances handled")
    assert sorted(page.texts("[data-label=Action]")) == ["rebuild", "restore"]
    assert admin.get("/instances/db").json()["node"] == "hv2"


def test_remedies_change_the_fleet_wait_and_make_room(admin: As, page: Page) -> None:
    def ask(name: str, disk: str, remedy: str) -> None:
        page.visit("create")
        page.fill("Name", name)
        page.fill("Disk", disk)
        page.activate(remedy)

    def submit(state: str) -> None:
        page.activate("Create")
        wait_for_texts(page, ".title .badge", state)

    admin.post("/nodes/hv2/cordon")
    create(admin, "first", disk_gb=40)
    admin.post("/nodes/hv1/cordon")
    ask("second", "70G", "Uncordon hv2")
    page.activate("Apply")
    page.fill("Disk", "40")
    submit("running")
    admin.post("/nodes/hv1/uncordon")
    ask("large", "80G", "Make room with 1 move")
    submit("running")
    ask("patient", "80G", "Wait until")
    submit("pending")


def test_repeating_a_create_after_a_lost_answer_creates_one_instance(admin: As, page: Page) -> None:
    page.visit("create")
    page.fill("Name", "once")
    page.tab_to("Create", "button")
    page.run("const real = fetch; fetch = async (...call) => { fetch = real; await real(...call); throw Error() }")

    page.activate("Create")
    page.sees("may have arrived")
    page.activate("Create")

    page.sees("Events")
    assert len(admin.get("/instances").json()["items"]) == 1


def test_cancel_an_operation(plane: LocalControlPlane, admin: As, page: Page) -> None:
    page.visit(f"instances/{create(admin, 'web')}")
    plane.processes.kill("sf-worker")

    page.activate("Stop")
    page.activate("Stop")
    act(page, "Cancel stop", "stays as it was", "Stop was cancelled")


def test_search_pages_gpus_and_claims(admin: As, page: Page) -> None:
    names = "td:first-child a"
    for number in range(27):
        admin.post("/nodes", {"name": f"spare-{number:02}", "backend": "libvirt"})
        fields = {"tags": {"n": str(number)}, "placement": {"node": "hv1" if number else "hv2"}}
        create(admin, f"vm-{number}", external=number != 3, **fields)
    admin.post("/instances/vm-3/stop")

    page.visit("instances")
    wait_for_texts(page, names, *(f"vm-{number}" for number in range(27)))
    page.press("/")
    page.send("Input.insertText", text="m-17")
    wait_for_texts(page, names, "vm-17")
    assert page.run("location.hash") == "#/instances?search=m-17"
    for query, name in (("tag=n=5", "vm-5"), ("node=hv2", "vm-0"), ("state=stopped", "vm-3")):
        page.visit(f"instances?{query}")
        wait_for_texts(page, names, name)
    page.visit("nodes?search=spare")
    page.activate("Next")
    wait_for_texts(page, "h3", "spare-24", "spare-25", "spare-26")
    page.activate("Previous")
    page.sees("spare-00")

    admin.put("/nodes/spare-26/gpus", {"gpus": [{"uuid": "GPU-1", "model": "A100"}]}).raise_for_status()
    limits = {f"limit_{name}": 30 * amount for name, amount in SMALL.items()}
    admin.post("/auth/namespaces/system/claims", limits | {"expires_in_seconds": 3600})
    views = {
        "gpus": "0 of 1",
        "claims": "27 of 30",
        "nodes/hv1": "Last hour",
        "operations": "vm-3",
        "decisions": "placed",
    }
    for path, text in (views | {"nodes/absent": "no such node", "nodes/../tasks": "Not found"}).items():
        page.visit(path)
        page.sees(text)
        assert page.fits()


def test_updates_and_outages_keep_focus_and_selection(admin: As, page: Page) -> None:
    for number in range(8):
        create(admin, f"web-{number}")
    page.visit("instances?sort=-created")
    page.tab_to("web-0", "a")
    page.run("getSelection().selectAllChildren($('tr:last-child [data-label=Namespace]'))")
    view = "[String(getSelection()), document.activeElement.innerText, scrollY, $$('tbody tr').length]"
    before = page.run(view)
    assert [text.strip() for text in before[:2]] == ["system", "web-0"]

    create(admin, "new")
    admin.post("/instances/web-0/stop")
    wait_for_texts(page, "tr:last-child .badge", "stopped")
    assert page.run(view) == before

    page.send("Network.enable")
    page.send("Network.setBlockedURLs", urls=["*"])
    page.wait_for("$('live-region.stale') && $('#outage').innerText.includes('does not respond')")
    page.send("Network.setBlockedURLs", urls=[])
    page.wait_for("!$('.stale') && !$('#outage').innerText")
    assert page.run(view) == before
    page.press("/")
    page.sees("new")


def test_tenant_keeps_input_through_errors_and_an_expired_session(admin: As, page: Page) -> None:
    keys = "/auth/namespaces/shop/keys"
    admin.put("/admin/config/SHOW_NODES_TO_TENANTS", {"value": False})
    admin.post("/auth/namespaces", {"name": "shop"})
    page.activate("Sign out")
    page.sign_in("shop", admin.post(keys, {"name": "old"}).json()["key"])
    assert page.texts("main button") == ["Create instance"]
    page.activate("Create instance")
    assert not page.texts("[name=namespace], [name=make_room]")
    page.fill("Memory", "lots")
    page.sees("Write a size")
    page.fill("Memory", "2 GiB")
    page.fill("Name", "no spaces")
    page.sees("must be 1-63")

    admin.delete(f"{keys}/old")
    page.fill("Name", "cart")
    page.sees("Your session has expired")
    page.sign_in("shop", admin.post(keys, {"name": "new"}).json()["key"])
    page.sees("There is room")
    page.activate("Create")

    page.activate("Migrate")
    page.sees("another node")
    assert not page.texts("dialog input")
    assert admin.get("/instances?name=cart").json()["items"][0]["memory_mb"] == 2048
    page.visit("nodes")
    page.sees("Not found")


def test_backtest_is_started_and_read(admin: As, page: Page) -> None:
    create(admin, "web", sleep_after_idle_seconds=3600)
    assert admin.post("/instances", {**SMALL, "cpus": 40}).status_code == 507
    page.visit("backtests")
    page.activate("New back-test")
    page.fill("Without nodes", "hv3")
    page.sees("no hypervisor with a sample is called hv3")

    page.fill("Without nodes", "hv2")
    for label, text in {
        "New nodes": "1",
        "Threads of each": "64",
        "Memory of each": "64G",
        "Disk of each": "1T",
    }.items():
        page.fill(label, text)
    page.wait_for("!$('dialog [aria-busy]')")
    page.activate("Start")

    page.sees("1 newly placed, 0 newly refused")
    page.sees("their guests never sleep")
    assert page.fits()
