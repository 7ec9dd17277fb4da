"""The control host is lost with its database. `restore.yml` brings its backup onto a new one while guests run."""

import json
import shutil

import pytest
import yaml

from tests.deploy.container_hosts import ContainerHost, boot, qemu_pids
from tests.deploy.images import build_wheel
from tests.deploy.site import PrivateNetwork
from tests.hypervisor.conftest import host_packages

__all__ = ["host_packages"]
pytestmark = [pytest.mark.soak, pytest.mark.timeout(3000)]

SIZE = "--image tiny --memory 128M --disk 1G"


def fleet(control: ContainerHost, command: str) -> str:
    return control.run(f". /etc/sf/admin.sh; fleet {command}")


def make_control_host(control: ContainerHost) -> None:
    path = control.site.inventory / "hosts.yml"
    groups = yaml.safe_load(path.read_text())
    for group in ("control", "mariadb", "redis"):
        groups[group] = {"hosts": {control.name: {"ansible_host": control.address}}}
    path.write_text(yaml.safe_dump(groups))


def play(site: PrivateNetwork, playbook: str, *variables: str, succeeds: bool = True) -> str:
    done = site.play(playbook, *(f"--extra-vars={variable}" for variable in variables))
    print(done.output, flush=True)
    assert (done.returncode == 0) == succeeds
    return " ".join(done.output.split())


def test_backup_is_restored_onto_a_new_control_host_while_guests_run(tmp_path, host_packages):
    with boot({"c1": 12, "c2": 12, "h1": 12}) as site:
        old, new, hypervisor = site.hosts.values()
        site.write_inventory(
            sf_fleet_wheel=str(build_wheel(tmp_path)),
            sf_node_ram_reservation_gb=0.25,
            sf_node_cpu_reservation_threads=0,
            sf_node_disk_reservation_gb=0,
            sf_api_workers=1,
            sf_cluster_config={"SCHEDULER_TARGET_LOAD": 0},
        )
        make_control_host(old)
        play(site, "site.yml")
        for name in ("vmlinuz", "initramfs"):
            shutil.copy(host_packages / name, old.path("/root"))
        fleet(old, "image add tiny /root/vmlinuz --initrd /root/initramfs")
        fleet(old, f"instance create older {SIZE} --wait")
        fleet(old, f"instance create deleted {SIZE} --wait")
        old.run("timeout 300 systemctl start sf-backup || { journalctl --unit sf-backup >&2; false; }")
        newest = max(old.path("/var/backups/sf").iterdir())
        assert (newest.stat().st_uid, newest.stat().st_mode & 0o777) == (0, 0o600)
        archive = shutil.copy(newest, tmp_path)
        damaged = tmp_path / "damaged.zip"
        damaged.write_bytes(newest.read_bytes()[:-100])
        admin_key = old.path("/var/lib/sf/admin.key").read_text()
        fleet(old, "instance delete deleted --wait")
        fleet(old, f"instance create newer {SIZE} --wait")
        guests = qemu_pids(hypervisor)
        assert len(guests) == 2
        old.shut_down()
        make_control_host(new)
        confirmed = ("sf_restore_confirmed=true", "sf_restore_rebuild=true")

        output = play(site, "restore.yml", f"sf_restore_from={archive}", *confirmed)

        assert "newer" in output.partition("Show the dry run")[2].partition("Rebuild and check")[0]
        assert "What remains to do" in output
        listed = json.loads(fleet(new, "--json instance list"))["items"]
        states = {instance["name"]: instance["state"] for instance in listed}
        assert states.keys() == {"older", "deleted", "newer"}
        assert states["older"] == states["newer"] == "running"
        assert qemu_pids(hypervisor) == guests
        assert new.path("/var/lib/sf/admin.key").read_text() == admin_key
        assert new.unit("sf-backup.timer", "ActiveState") == "active"
        assert hypervisor.unit("sf-worker", "UnitFileState") == "enabled"
        fleet(new, "instance delete deleted --wait")
        fleet(new, "ctl verify-ledger")
        fleet(new, "ctl audit-domains")

        api_pid = new.unit("sf-api", "MainPID")
        assert "is damaged" in play(site, "restore.yml", f"sf_restore_from={damaged}", *confirmed, succeeds=False)
        assert "nothing was changed" in play(site, "restore.yml", f"sf_restore_from={archive}", succeeds=False)
        assert new.unit("sf-api", "MainPID") == api_pid
