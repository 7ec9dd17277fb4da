"""A tenant's import of qcow2 files, over HTTP."""

import hashlib
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest

from fleet.ledger.records.access import namespaces
from fleet.model.access.actor import FLEET
from fleet.model.access.reach import Reach
from fleet.model.access.rights import VIEWER
from fleet.model.base.units import GIB
from fleet.model.disks import Disk
from fleet.model.errors import Conflict
from fleet.model.request import InstanceRequest
from fleet.model.snapshots.disk_snapshot import IMPORT_IDLE_SECONDS_MAX
from fleet.services.access.authentication import Caller
from fleet.services.disk_snapshots import catalogue, history, imports
from fleet.services.disk_snapshots.rebuild import rebuild
from fleet.services.operations.creation.create import create_instance
from fleet.services.operations.creation.new_instance import placement_request, with_image
from fleet.services.tasks import evacuate
from fleet.storage.firmware_state import FirmwareState
from fleet.storage.formats.empty_qcow2 import write_empty_qcow2
from tests.support.api.api_client import client_for
from tests.support.ledger.fleet_setup import execute
from tests.support.rigs import sites
from tests.support.rigs.disk_snapshots import listed, set_limit, store_of
from tests.support.rigs.sites import Outage

pytestmark = pytest.mark.system

site = sites.site_on_emptied_ledger


class Tenant:
    def __init__(self, site: Outage, folder: Path) -> None:
        namespaces.ensure(site.db, "ci")
        self.caller = Caller(namespace="ci", key="test")
        self.api = client_for(site.context, lambda: self.caller)
        write_empty_qcow2(folder / "disk", GIB + 512)
        self.content = (folder / "disk").read_bytes()

    def begin(self, name: str = "moved", **fields):
        file = {"size_gb": 2, "size_bytes": len(self.content), "sha256": hashlib.sha256(self.content).hexdigest()}
        body = {"name": name, "root": file, "data_disks": {"data": file}, **fields}
        return self.api.post("/snapshot-imports", json=body).json()

    def upload(self, uuid: str, disk: str, content: bytes | None = None):
        return self.api.put(f"/snapshot-imports/{uuid}/disks/{disk}", content=content or self.content)

    def complete(self, uuid: str):
        return self.api.post(f"/snapshot-imports/{uuid}/complete")

    def finish(self, uuid: str):
        assert [self.upload(uuid, disk).status_code for disk in ("root", "data")] == [204, 204]
        return self.complete(uuid)


@pytest.fixture
def tenant(site: Outage, tmp_path: Path) -> Tenant:
    return Tenant(site, tmp_path)


def test_each_step_can_be_repeated_and_a_create_gets_all_disks(site: Outage, tenant: Tenant) -> None:
    uuid = tenant.begin()["uuid"]
    assert tenant.begin()["uuid"] == uuid
    assert tenant.upload(uuid, "root").status_code == 204
    assert "did not arrive" in tenant.complete(uuid).text
    assert tenant.finish(uuid).json()["state"] == "ready"
    execute(site.db, "UPDATE disk_snapshots SET state = 'creating'")  # as after a crash before the commit
    assert [tenant.complete(uuid).json()["state"] for _ in range(2)] == ["ready", "ready"]
    assert "never changes" in tenant.upload(uuid, "root").text
    assert "has a snapshot named" in tenant.api.post("/snapshot-imports/check", json={"name": "moved"}).text
    assert tenant.api.get("/snapshots/moved/disk?disk=data").content == tenant.content
    assert "it holds root, data" in tenant.api.get("/snapshots/moved/disk?disk=logs").text

    created = create_instance(site.context, "ci", InstanceRequest(cpus=1, memory_mb=64, snapshot="moved"), by=FLEET)

    assert site.carry_out(created.operation_id) == "done"
    instance = site.instance(created.uuid)
    assert instance.disks == (Disk("root", 2), Disk("data", 2))
    assert history.newest_ancestor(site.db, instance) == (listed(site)[0], True)


def test_architecture_and_firmware_reach_placement_even_after_a_rebuild(site: Outage, tenant: Tenant) -> None:
    assert "has no BIOS" in tenant.begin(arch="arm64", firmware="bios")["detail"]
    tenant.finish(tenant.begin(arch="aarch64")["uuid"])
    assert tenant.api.get("/images").json()["items"] == []
    execute(site.db, "DELETE FROM disk_snapshots")
    execute(site.db, "DELETE FROM images")
    assert [row["result"] for row in rebuild(site.db, store_of(site), "test", dry_run=False)] == ["restored"]

    request = InstanceRequest(cpus=1, memory_mb=64, snapshot="moved")
    placement = placement_request("ci", *with_image(site.context, "ci", request))

    assert (placement.needed_arch, placement.needed_features) == ("arm64", {"uefi", "snapshots"})


def test_only_the_announced_and_self_contained_files_are_stored(site: Outage, tenant: Tenant, tmp_path: Path) -> None:
    write_empty_qcow2(tmp_path / "overlay", GIB, tmp_path / "base.raw")
    tenant.content = (tmp_path / "overlay").read_bytes()
    uuid = tenant.begin()["uuid"]

    assert "is longer" in tenant.upload(uuid, "data", tenant.content + b"x").text
    assert "SHA-256" in tenant.upload(uuid, "data", bytes(len(tenant.content))).text
    assert tenant.upload(uuid, "logs").status_code == 404
    assert store_of(site).incoming_uuids() == set()
    assert "backing file" in tenant.finish(uuid).text
    assert tenant.api.delete("/snapshots/moved").status_code == 204
    assert (listed(site), store_of(site).uuids(), store_of(site).incoming_uuids()) == ([], set(), set())


def test_uefi_variables_become_part_of_the_snapshot(site: Outage, tenant: Tenant) -> None:
    content = b"boot entries"
    variables = {"size_bytes": len(content), "sha256": hashlib.sha256(content).hexdigest()}
    assert "need the firmware uefi" in tenant.begin(variables=variables)["detail"]
    unannounced = tenant.begin("plain", firmware="uefi")["uuid"]
    assert tenant.api.put(f"/snapshot-imports/{unannounced}/variables", content=content).status_code == 404
    uuid = tenant.begin(firmware="uefi", variables=variables)["uuid"]
    assert "the variables did not arrive" in tenant.finish(uuid).text
    assert "SHA-256" in tenant.api.put(f"/snapshot-imports/{uuid}/variables", content=content.upper()).text

    assert tenant.api.put(f"/snapshot-imports/{uuid}/variables", content=content).status_code == 204
    assert tenant.complete(uuid).json()["state"] == "ready"

    with store_of(site).open(catalogue.find(site.db, uuid, Reach("ci")), "variables") as stored:
        assert stored.read() == content


def test_state_of_a_tpm_cannot_be_imported(tenant: Tenant) -> None:
    content = FirmwareState(variables=b"boot entries", tpm=b"seeds").packed()
    variables = {"size_bytes": len(content), "sha256": hashlib.sha256(content).hexdigest()}
    uuid = tenant.begin(firmware="uefi", variables=variables)["uuid"]
    tenant.api.put(f"/snapshot-imports/{uuid}/variables", content=content)

    assert "state of a TPM" in tenant.finish(uuid).text


def test_other_tenants_and_read_only_keys_are_refused(tenant: Tenant) -> None:
    assert tenant.begin(namespace="system")["status"] == 404
    uuid = tenant.begin()["uuid"]
    for caller, status in ((Caller(namespace="other"), 404), (replace(tenant.caller, rights=VIEWER), 403)):
        tenant.caller = caller
        assert (tenant.upload(uuid, "root").status_code, tenant.complete(uuid).status_code) == (status, status)
    assert tenant.begin("second")["status"] == 403


@pytest.mark.parametrize("is_racing", [False, True])
def test_unfinished_imports_count_against_the_limits(
    site: Outage, tenant: Tenant, monkeypatch: pytest.MonkeyPatch, is_racing: bool
) -> None:
    if is_racing:  # each has made its checks before any has its row
        monkeypatch.setattr(imports, "_require_possible", lambda *_: None)
    set_limit(site, "0.001")
    assert [tenant.begin(name)["state"] for name in "abc"] == ["creating", "creating", "snapshot_limit"]
    set_limit(site, "1")
    assert [tenant.begin(name)["state"] for name in "cde"] == ["creating", "creating", "import_limit"]
    assert len(listed(site)) == imports.OPEN_MAX


def test_second_upload_of_a_disk_ends_the_first(site: Outage, tenant: Tenant) -> None:
    uuid = tenant.begin()["uuid"]
    with closing(imports.ImportUpload(site.context, listed(site)[0], "data")) as first:
        assert tenant.upload(uuid, "data").status_code == 204
        with pytest.raises(Conflict, match="another upload"):
            first.write(b"x")


def test_import_expires_unless_it_receives_data(site: Outage, tenant: Tenant) -> None:
    def pass_most_of_the_time() -> None:
        execute(site.db, f"UPDATE disk_snapshots SET taken_at = taken_at - {IMPORT_IDLE_SECONDS_MAX * 600_000}")
        catalogue.tidy(site.context)

    uuid = tenant.begin()["uuid"]
    for disk in ("root", "data"):
        assert tenant.upload(uuid, disk).status_code == 204
        pass_most_of_the_time()
    assert store_of(site).incoming_uuids() == {uuid}
    pass_most_of_the_time()

    assert (site.count("disk_snapshots"), store_of(site).incoming_uuids()) == (0, set())
    assert tenant.complete(uuid).status_code == 404


def test_import_into_a_deleted_namespace_leaves_nothing(site: Outage, tenant: Tenant) -> None:
    uuid = tenant.begin()["uuid"]
    execute(site.db, "UPDATE namespaces SET deleted_at = 1 WHERE name = 'ci'")
    assert tenant.finish(uuid).status_code == 404
    catalogue.tidy(site.context)
    assert (listed(site), store_of(site).uuids()) == ([], set())


def test_repeated_upload_frees_the_space_of_the_finished_one(site: Outage, tenant: Tenant) -> None:
    uuid = tenant.begin()["uuid"]
    assert tenant.upload(uuid, "data").status_code == 204
    imports.ImportUpload(site.context, listed(site)[0], "data").close()
    assert store_of(site).incoming_uuids() == set()


def test_evacuation_offers_no_rebuild_of_an_imported_root_disk(site: Outage, tenant: Tenant) -> None:
    tenant.finish(tenant.begin()["uuid"])
    created = create_instance(site.context, "ci", InstanceRequest(cpus=1, memory_mb=64, snapshot="moved"), by=FLEET)
    site.carry_out(created.operation_id)
    node = site.instance(created.uuid).node
    site.kill(node)

    (move,) = evacuate.preview(site.context, node, rebuild=True).moves
    assert move.details["action"] == "lost"
    assert move.why.endswith("--restore uses the imported snapshot moved")
    assert tenant.api.delete("/snapshots/moved").status_code == 204
    assert evacuate.preview(site.context, node).moves[0].why.endswith("has no image to rebuild it from")
