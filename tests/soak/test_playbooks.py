"""The playbooks for a running fleet, on container hosts."""

import contextlib
import json
import shutil
import zipfile
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml

from tests.compat.installation import RELEASES
from tests.deploy.container_hosts import boot, qemu_pids
from tests.deploy.images import build_wheel
from tests.deploy.roots import Run
from tests.deploy.site import PrivateNetwork
from tests.hypervisor.conftest import host_packages
from tests.soak.other_releases import check_out, with_next_format

__all__ = ["host_packages"]
pytestmark = [pytest.mark.soak, pytest.mark.timeout(3600)]

# Some units belong to the host, so a rollback leaves them.
HOST_UNITS = "tidy-libvirt|backup|certificates|firewall|uplinks|cut-logs|tpm"
UNITS = f"ls /etc/systemd/system/sf-*.service{{,.d/*}} | grep -vE 'sf-({HOST_UNITS})'"
RELEASE = f"readlink /opt/sf/venv; cat /etc/sf/config $({UNITS})"
PIDS = "systemctl show --value --property=MainPID sf-api sf-reconciler sf-resources sf-worker"
# Uses the secrets in /root/old against the site's own servers, and prints those that work.
TRY_OLD_SECRETS = """
. /etc/sf/admin.sh; cd /root/old; . ./sf-api
FLEET_DATABASE_URL=$FLEET_DATABASE_URL fleet ctl get-config >&2 && echo database
FLEET_REDIS_URL=$FLEET_REDIS_URL fleet ctl audit-domains >&2 && echo redis
openssl verify -CAfile /etc/sf/tls/ca.pem cert.pem >&2 && echo certificate
for name in login node; do SSL_CERT_FILE=$FLEET_CA_FILE python3 -c "
from urllib.request import Request, urlopen
urlopen(Request('$FLEET_URL/operations', headers={'Authorization': 'Bearer ' + open('$name').read().strip()}))
" && echo $name; done; true
"""


def fleet(site: PrivateNetwork, command: str):
    return json.loads(site.hosts["c1"].run(f"/opt/sf/sf-deploy fleet --json {command}") or "{}")


def play(site: PrivateNetwork, playbook: str | Path, *arguments: str, fails: bool = False, **values: object) -> Run:
    done = site.play(playbook, "--diff", *arguments, "-e", json.dumps(values, default=str))
    assert bool(done.returncode) is fails, done.output[-6000:]
    return done


def everywhere(site: PrivateNetwork, script: str) -> dict[str, str]:
    return {name: host.run(script) for name, host in site.hosts.items()}


def add_guest(site: PrivateNetwork, host_packages: Path) -> None:
    for name in ("vmlinuz", "initramfs"):
        shutil.copy(host_packages / name, site.hosts["c1"].path("/root"))
    fleet(site, "image add tiny /root/vmlinuz --initrd /root/initramfs")
    fleet(site, "instance create web --image tiny --memory 128M --disk 1G --wait")


@pytest.fixture(scope="module")
def wheel(tmp_path_factory):
    return build_wheel(tmp_path_factory.mktemp("wheel"))


@pytest.fixture(scope="module")
def site(wheel, host_packages):
    with boot() as site:
        site.write_inventory(
            sf_fleet_wheel=str(wheel),
            sf_node_networks="default=user",
            sf_node_cpu_reservation_threads=0,
            sf_node_disk_reservation_gb=1,
            sf_cluster_config={"SCHEDULER_TARGET_LOAD": 0},
        )
        play(site, "site.yml")
        add_guest(site, host_packages)
        yield site


def test_reconciler_cannot_read_other_credentials(site):
    host = site.hosts["c1"]
    api, reconciler = host.unit("sf-api", "MainPID"), host.unit("sf-reconciler", "MainPID")
    files = f"/etc/sf/config /etc/sf/secrets/* /etc/sf/tls/key.pem /var/lib/sf/admin.key /proc/{api}/environ"
    read = f"nsenter --target {reconciler} --mount setpriv --reuid sf --regid sf --init-groups head -c0"

    assert host.run(f"for file in {files}; do ! {read} $file || echo $file; done") == "/etc/sf/config"


def test_unhealthy_canary_stops_rollout_and_rollback_restores_it(site, wheel, tmp_path):
    """This release's worker starts and reports that it is ready, but answers no question."""
    broken = tmp_path / wheel.name
    with zipfile.ZipFile(wheel) as source, zipfile.ZipFile(broken, "w") as target:
        for name in source.namelist():
            fault = b"answer_questions = lambda *_, **__: None\n" if name == "fleet/queue/questions.py" else b""
            target.writestr(name, source.read(name) + fault)
    before, pids = everywhere(site, RELEASE), everywhere(site, PIDS)

    values = {"sf_fleet_wheel": broken, "sf_canary": "h2", "sf_log_level": "warning", "sf_health_seconds": 60}
    done = play(site, "rollout.yml", fails=True, **values)
    assert "the worker lists its guests" in done.output.rpartition("TASK")[2]
    assert [name for name, now in everywhere(site, RELEASE).items() if now != before[name]] == ["c1", "h2"]

    play(site, "rollback.yml")
    assert everywhere(site, RELEASE) == before
    assert everywhere(site, PIDS)["h1"] == pids["h1"]
    fleet(site, "ctl audit-domains")


def test_check_mode_previews_a_new_release_and_changes_nothing(site, wheel, tmp_path):
    newer = Path(shutil.copy(wheel, tmp_path))
    with zipfile.ZipFile(newer, "a") as archive:
        archive.comment = b"another release"
    state = f"{RELEASE}; {PIDS}; ls /opt/sf/*/"
    before = everywhere(site, state)

    assert (
        "+LOG_LEVEL='error'" in play(site, "rollout.yml", "--check", sf_fleet_wheel=newer, sf_log_level="error").output
    )
    assert everywhere(site, state) == before


@pytest.mark.parametrize("playbook", ["rollback.yml", "drain.yml", "rotate-secrets.yml"])
def test_check_mode_of_the_other_playbooks_changes_nothing(site, playbook):
    def state():
        files = "find /etc/sf /etc/pki /opt/sf/releases -type f -exec sha256sum {} + | sort"
        secrets = {path.name: path.read_bytes() for path in (site.inventory / "secrets").iterdir()}
        return everywhere(site, f"{RELEASE}; {PIDS}; {files}"), secrets, fleet(site, "instance show web")["node"]

    before = state()
    play(site, playbook, "--check", sf_drain=before[-1])

    assert state() == before


def test_unknown_option_of_mariadb_is_not_installed(site):
    state = "cat /etc/mysql/mariadb.conf.d/90-fleet.cnf /run/mysqld/mysqld.pid"
    before = site.hosts["c1"].run(state)

    assert "max_conections" in play(site, "site.yml", fails=True, sf_mariadb_options={"max_conections": 9}).output
    assert site.hosts["c1"].run(state) == before


def test_configuration_that_the_daemon_refuses_is_not_installed(site):
    before = everywhere(site, f"{RELEASE}; {PIDS}")
    done = play(site, "rollout.yml", "--limit=h1", fails=True, sf_gpu_inventory_file="/etc/passwd")

    assert "Write the configuration" in done.output.rpartition("TASK")[2]
    assert everywhere(site, f"{RELEASE}; {PIDS}") == before


def test_finished_rollout_is_undone_once(site):
    before = everywhere(site, RELEASE)
    play(site, "rollout.yml", sf_log_level="warning")
    assert all("LOG_LEVEL='warning'" in text for text in everywhere(site, RELEASE).values())
    again = play(site, "rollout.yml", sf_log_level="warning")
    assert not any(again.counts(name)["changed"] for name in site.hosts)

    play(site, "rollback.yml")
    assert everywhere(site, RELEASE) == before
    again = play(site, "rollback.yml")
    assert not any(again.counts(name)["changed"] for name in site.hosts)


def test_interrupted_rotation_can_be_repeated_and_ends_old_secrets(site):
    control = site.hosts["c1"]
    control.run("rm -rf ~/.cache/fleet; install -d -m 700 /root/old")
    fleet(site, "node list")
    control.run("cd /root/old; cp /etc/sf/secrets/sf-api /etc/sf/tls/cert.pem .; cp ~/.cache/fleet/tokens/* login")
    control.run("cat > /root/old/node", stdin=site.hosts["h1"].run("cat /etc/sf/node.token"))
    assert control.run(TRY_OLD_SECRETS).split() == ["database", "redis", "certificate", "login", "node"]

    # The run stops after the API has its new secrets, and before the nodes have theirs.
    fault = "/etc/systemd/system/sf-reconciler.service.d/fault.conf"
    control.run(f"printf '[Service]\\nExecStartPre=/bin/false\\n' > {fault}")
    assert "sf-reconciler did not start" in play(site, "rotate-secrets.yml", fails=True).output
    control.run(f"rm {fault}")
    fleet(site, "ctl audit-domains")

    done = play(site, "rotate-secrets.yml")
    assert control.run(TRY_OLD_SECRETS) == ""
    assert site.hosts["h1"].run("cat /etc/sf/node.token") not in done.output
    assert "FLEET_DATABASE_URL" not in done.output
    fleet(site, "instance migrate web --wait")


def test_drain_reboots_only_an_empty_node_and_restores_its_scheduling(site):
    name = fleet(site, "instance show web")["node"]
    host, boot_id = site.hosts[name], "cat /proc/sys/kernel/random/boot_id"
    before = host.run(boot_id)
    fleet(site, f"instance create pinned --image tiny --memory 128M --disk 1G --node {name} --wait")

    assert "pinned" in play(site, "drain.yml", fails=True, sf_drain=name).output
    assert host.run(boot_id) == before

    fleet(site, "instance delete pinned --wait")
    play(site, "drain.yml", sf_drain=name)
    web = fleet(site, "instance show web")
    assert host.run(boot_id) != before
    assert (web["state"], web["node"] == name) == ("running", False)
    assert fleet(site, f"node show {name}")["scheduling"] == "enabled"

    fleet(site, f"node cordon {name}")
    play(site, "drain.yml", sf_drain=name)
    assert fleet(site, f"node show {name}")["scheduling"] == "cordoned"
    fleet(site, f"node uncordon {name}")


def test_unreachable_host_stops_the_run(site):
    with site.hosts["h2"].disconnected():
        done = play(site, "site.yml", fails=True, sf_log_level="error")

    assert done.counts("h2")["unreachable"] == 1
    assert done.output.count("PLAY [") == 1


def test_unsupported_release_and_lost_secrets_stop_the_run(site, tmp_path):
    done = play(site, "site.yml", fails=True, sf_supported_releases=["Debian 13"], sf_secrets_dir=tmp_path)

    assert "h1: Debian 12" in done.output
    for name in ("ca.key", "libvirt-ca.key", "qemu-ca.key", "accounts.seed", "auth.secret"):
        assert f"/{name} is missing" in done.output
    assert done.output.count("PLAY [") == 1


@pytest.mark.parametrize("release", RELEASES[1:], ids=lambda release: release.name)
def test_installation_of_a_release_is_upgraded_and_rolled_back(release, wheel, host_packages, tmp_path):
    old = check_out(release.commit, "requirements/run.txt", tmp_path)
    with boot({"c1": 12, "h1": 12}) as site:
        site.write_inventory(
            sf_node_networks="default=user",
            sf_node_cpu_reservation_threads=0,
            sf_node_disk_reservation_gb=1,
            sf_cluster_config={"SCHEDULER_TARGET_LOAD": 0},
        )
        for host in site.hosts.values():
            shutil.copytree(tmp_path / "wheels", host.path("/srv/old"))
        play(site, tmp_path / "deploy/ansible/site.yml", sf_fleet_wheel=old, sf_fleet_find_links="/srv/old")
        add_guest(site, host_packages)
        before = everywhere(site, RELEASE)
        [guest_pid] = qemu_pids(site.hosts["h1"])

        play(site, "rollout.yml", sf_fleet_wheel=wheel)
        play(site, "site.yml", sf_fleet_wheel=wheel)
        assert all(now != before[name] for name, now in everywhere(site, RELEASE).items())
        assert "run rollback.yml" in play(site, "rollout.yml", fails=True, sf_fleet_wheel=old).output
        fleet(site, "instance create newer --image tiny --memory 128M --disk 1G --wait")
        fleet(site, "ctl audit-domains")

        play(site, "rollback.yml", sf_undo_upgrade=True, sf_rollback_confirmed=True)
        assert everywhere(site, RELEASE) == before
        fleet(site, "ctl audit-domains")
        assert fleet(site, "instance show newer")["state"] == "running"
        assert guest_pid in qemu_pids(site.hosts["h1"])


def test_check_mode_previews_an_upgrade_and_stops_nothing(site, wheel, tmp_path):
    state = f"{RELEASE}; {PIDS}; ls -R /opt/sf/releases"
    before = everywhere(site, state)

    done = play(site, "rollout.yml", "--check", sf_fleet_wheel=with_next_format(wheel, tmp_path))

    assert "all daemons stop" in done.output
    assert everywhere(site, state) == before


def test_node_can_miss_an_upgrade_or_its_rollback(site, wheel, tmp_path):
    newer = with_next_format(wheel, tmp_path)
    node = site.hosts["h2"]
    before = everywhere(site, RELEASE)

    with node.disconnected():
        play(site, "rollout.yml", "--limit=!h2", sf_fleet_wheel=newer)
    play(site, "rollback.yml", sf_rollback_confirmed=True)
    assert everywhere(site, RELEASE) == before

    play(site, "rollout.yml", sf_fleet_wheel=newer)
    with node.disconnected():
        play(site, "rollback.yml", "--limit=!h2", sf_rollback_confirmed=True)
    play(site, "rollback.yml", "--limit=h2", sf_undo_upgrade=True)

    assert everywhere(site, RELEASE) == before
    fleet(site, "ctl audit-domains")


@contextlib.contextmanager
def fleet_without_tokens(commit: str, requirements: str, checkout: Path) -> Iterator[PrivateNetwork]:
    """One host of an earlier release, whose node logs in to the database."""
    old = check_out(commit, requirements, checkout)
    with boot({"c1": 12}) as site:
        host = site.hosts["c1"]
        host.run("systemctl start redis-server")
        site.write_inventory(
            sf_database_url="sqlite:////var/lib/sf/fleet.db",
            sf_redis_url="redis://127.0.0.1:6379/0",
            sf_node_backend="simulated",
        )
        groups = {group: {"hosts": {"c1": {}}} for group in ("control", "hypervisors")}
        (site.inventory / "hosts.yml").write_text(yaml.safe_dump(groups))
        shutil.copytree(checkout / "wheels", host.path("/srv/old"))
        play(site, checkout / "deploy/ansible/site.yml", sf_fleet_wheel=old, sf_fleet_find_links="/srv/old")
        host.run("/opt/sf/venv/bin/fleet --key-file /var/lib/sf/admin.key node register")
        yield site


def assert_refused_unchanged(site: PrivateNetwork, wheel: Path) -> None:
    state = f"{RELEASE}; {PIDS}; ls -R /etc/sf /opt/sf/wheels"
    before = everywhere(site, state)
    for playbook in ("rollout.yml", "site.yml"):
        assert "switch-to-node-tokens" in play(site, playbook, fails=True, sf_fleet_wheel=wheel).output
    assert everywhere(site, state) == before


def assert_node_works_with_its_token(site: PrivateNetwork) -> None:
    host = site.hosts["c1"]
    environments = " ".join(f"/proc/{host.unit(unit, 'MainPID')}/environ" for unit in ("sf-worker", "sf-resources"))
    assert host.run(f"grep -l DATABASE_URL /etc/sf/config {environments}", check=False) == ""
    assert host.run("ls /etc/pki/libvirt", check=False) == ""
    fleet(site, "ctl audit-domains")


def test_fleet_without_tokens_is_upgraded_only_after_the_steps_of_the_manual(wheel, tmp_path):
    with fleet_without_tokens(RELEASES[-1].commit, "requirements/run.txt", tmp_path) as site:
        assert_refused_unchanged(site, wheel)

        [old] = tmp_path.glob("*.whl")
        steps = {"sf_api_tls": True, "sf_manage_hypervisor": False}
        play(site, tmp_path / "deploy/ansible/site.yml", sf_fleet_wheel=old, sf_fleet_find_links="/srv/old", **steps)
        before = everywhere(site, RELEASE)
        play(site, "rollout.yml", sf_fleet_wheel=wheel, **steps)
        assert_node_works_with_its_token(site)

        play(site, "rollback.yml", sf_rollback_confirmed=True, **steps)
        assert everywhere(site, RELEASE) == before


def test_preview_gets_its_tokens_with_the_upgrade(wheel, tmp_path):
    with fleet_without_tokens(RELEASES[0].commit, "requirements.txt", tmp_path) as site:
        assert_refused_unchanged(site, wheel)

        assert "redis://" not in play(site, "site.yml", sf_fleet_wheel=wheel, sf_manage_hypervisor=False).output

        assert_node_works_with_its_token(site)
        assert "no way back" in play(site, "rollback.yml", fails=True, sf_manage_hypervisor=False).output
