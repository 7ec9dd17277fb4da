"""The role sf_hypervisor on Debian 12 and 13, with the worker as user sf and QEMU as libvirt-qemu."""

import json
import shutil

import pytest

from tests.deploy import images
from tests.deploy.container_hosts import boot
from tests.deploy.site import wait_until

pytestmark = pytest.mark.timeout(3600)
on_both_releases = pytest.mark.parametrize("name", ["h1", "h2"])

VALUES = {
    "sf_bridges": {"br0": "spare"},
    "sf_node_networks": "lan=bridge:br0,nat=libvirt:default,user=user",
    "sf_node_cpu_reservation_threads": 0,
    "sf_node_disk_reservation_gb": 1,
    "sf_cluster_config": {"CPU_MODEL": "qemu64"},
}
ROLE = """
- ansible.builtin.import_playbook: {check}
- hosts: hypervisors
  gather_facts: false
  roles: [sf_defaults, sf_hypervisor]
  tasks: [{{ansible.builtin.import_role: {{name: sf_hypervisor, tasks_from: pairs}}}}]
"""
# Prints U on the serial port and halts.
BOOT_SECTOR = bytes.fromhex("baf803b055eef4ebfd").ljust(510, b"\0") + b"\x55\xaa"
CAP_DAC_OVERRIDE = 1 << 1
BOOT_ORDER = "BootOrder".encode("utf-16-le")  # the name of a UEFI variable


def install(site, packages):
    for name in ("h1", "h2"):
        site.hosts[name].run("ip link add spare type veth peer name switch")
    site.write_inventory(sf_fleet_wheel=str(images.build_wheel(site.folder)), **VALUES)
    done = site.play("site.yml")
    assert done.returncode == 0, done.output[-6000:]
    folder = site.hosts["c1"].path("/root")
    (folder / "sector").write_bytes(BOOT_SECTOR.ljust(2**20, b"\0"))
    for file in ("vmlinuz", "initramfs"):
        shutil.copy(packages / file, folder)
    fleet(site, "image add sector /root/sector")
    fleet(site, "image add efi /root/sector --firmware uefi")
    fleet(site, "image add tiny /root/vmlinuz --initrd /root/initramfs")


@pytest.fixture(scope="module")
def site(host_packages):
    with boot({"c1": 12, "h1": 12, "h2": 13}) as site:
        install(site, host_packages)
        yield site


def fleet(site, command):
    return site.hosts["c1"].run(f". /etc/sf/admin.sh; fleet {command}")


def show(site, guest):
    return json.loads(fleet(site, f"--json instance show {guest}"))


def create(site, guest, node, options="--image sector"):
    fleet(site, f"instance create {guest} --node {node} --cpus 1 --memory 128M --disk 1G --wait {options}")
    return show(site, guest)["uuid"]


def delete(site, *guests):
    for guest in guests:
        fleet(site, f"instance delete {guest} --wait")


def wait_for_prompt(site, guest):
    wait_until(lambda: f"{guest}:~# " in fleet(site, f"instance console {guest}"), "the guest shows its prompt")


def apply_role(site, **values):
    (site.folder / "role.yml").write_text(ROLE.format(check=images.REPOSITORY / "deploy/ansible/_check.yml"))
    return site.play(site.folder / "role.yml", "-e", json.dumps(values))


@on_both_releases
def test_worker_resizes_forks_and_wakes_guests(site, name):
    guest, host = f"web-{name}", site.hosts[name]
    uuid = create(site, guest, name, "--image sector --max-cpus 2 --max-memory 512M --network user")
    wait_until(lambda: fleet(site, f"instance console {guest}") == "U", "the console shows the boot")
    assert "127.0.0.1:" in fleet(site, f"instance show {guest}")
    assert host.run(f"ps -o user:20= $(cat /run/libvirt/qemu/{uuid}.pid)") == "libvirt-qemu"
    assert host.run("stat -c %U /var/lib/sf/blobs/image-cache/*.raw") == "sf"
    assert host.run("runuser -u nobody -- ls /var/lib/sf/blobs/image-cache", check=False) == ""

    fleet(site, f"instance fork {guest} --name {guest}-2 --wait")
    fleet(site, f"instance resize {guest} --cpus 2 --memory 256M --disk 2G --wait")
    assert host.run(f"virsh vcpucount --active --live {uuid}") == "2"
    delete(site, guest, f"{guest}-2")

    create(site, guest, name, "--image sector --sleep-after 10s")
    wait_until(lambda: show(site, guest)["state"] == "sleeping", "the guest sleeps")
    fleet(site, f"instance start {guest} --wait")
    assert fleet(site, f"instance console {guest}") == "U"
    delete(site, guest)


@pytest.mark.parametrize(("name", "other"), [("h1", "h2"), ("h2", "h1")])
def test_worker_snapshots_and_restores_a_disk_that_it_cannot_read(site, name, other):
    def on_disk(node, uuid, command):
        """qemu-io fails if a read finds another pattern."""
        site.hosts[node].run(f"qemu-io -f qcow2 -c '{command} 1M 64k' /var/lib/sf/instances/{uuid}/disk.*qcow2")

    guest = f"kept-{name}"
    uuid = create(site, guest, name)
    fleet(site, f"instance stop {guest} --force --wait")
    on_disk(name, uuid, "write -P 7")
    fleet(site, f"snapshot create {guest} --name {guest}-stopped --wait")
    fleet(site, f"instance start {guest} --wait")
    site.hosts[name].run(f"runuser -u sf -- test ! -r /var/lib/sf/instances/{uuid}/disk.qcow2")
    fleet(site, f"snapshot create {guest} --name {guest}-running --wait")
    assert site.hosts[name].run(f"virsh domstate {uuid}") == "running"

    fleet(site, f"instance stop {guest} --force --wait")
    on_disk(name, uuid, "write -P 9")
    fleet(site, f"instance restore {guest} --snapshot {guest}-running --wait")
    on_disk(name, uuid, "read -P 7")
    fleet(site, f"instance start {guest} --wait")

    copy = create(site, f"{guest}-2", other, f"--snapshot {guest}-stopped")
    wait_until(lambda: fleet(site, f"instance console {guest}-2") == "U", "the copy boots on the other release")
    fleet(site, f"instance stop {guest}-2 --force --wait")
    on_disk(other, copy, "read -P 7")

    mover, moved = (guest, uuid) if name == "h1" else (f"{guest}-2", copy)
    fleet(site, f"instance start {mover} --wait")
    fleet(site, f"instance migrate {mover} --to h2 --wait")
    fleet(site, f"instance stop {mover} --force --wait")
    fleet(site, f"instance migrate {mover} --to h1 --wait")
    on_disk("h1", moved, "read -P 7")
    delete(site, guest, f"{guest}-2")
    for state in ("stopped", "running"):
        fleet(site, f"snapshot delete {guest}-{state}")


def test_scheduled_snapshot_brings_a_guest_back_after_its_host_crashes(site):
    """The reconciler starts the snapshot and the evacuation, with its own database account."""

    def snapshots():
        return json.loads(fleet(site, "--json snapshot list --instance saved"))["items"]

    def state_of_h1():
        return json.loads(fleet(site, "--json node show h1"))["state"]

    uuid = create(site, "saved", "h1", "--image sector --snapshot-every 1m")
    fleet(site, "instance update saved --unpin")
    wait_until(lambda: any(snapshot["state"] == "ready" for snapshot in snapshots()), "the schedule takes a snapshot")
    fleet(site, "instance update saved --snapshot-every 0")

    with site.hosts["h1"].crashed():
        wait_until(lambda: state_of_h1() == "missing", "the node is missing")
        fleet(site, "node evacuate h1 --restore --fenced --wait")
        wait_until(lambda: fleet(site, "instance console saved") == "U", "the guest boots on h2")

    wait_until(lambda: state_of_h1() == "active", "the node returns")
    wait_until(lambda: uuid not in site.hosts["h1"].run("virsh list --all --name"), "the node gives the guest up")
    fleet(site, "node uncordon h1")
    delete(site, "saved")
    fleet(site, "ctl verify-ledger")


@on_both_releases
def test_node_check_finds_only_the_missing_kvm(site, name):
    report = json.loads(site.hosts[name].run("/opt/sf/venv/bin/fleet --json node check || true"))

    verdicts = {item["check"]: item["verdict"] for item in report["items"]}
    assert verdicts.pop("kvm") in {"ok", "failed"}
    assert verdicts.pop("ksm") in {"ok", "warning"}  # the kernel is that of the machine that runs the tests
    assert verdicts.pop("offer", "ok") == "ok"  # only if that machine has cores or memory to spare
    passed = dict.fromkeys(("libvirt", "firmware", "secure boot", "tpm", "ownership"), "ok")
    assert verdicts == passed | {"iommu": "skipped", "locking": "skipped"}


def variables_of(uuid):
    return f"/var/lib/sf/instances/{uuid}/nvram.fd"


def boot_with_uefi(site, guest, node):
    uuid = create(site, guest, node, "--image efi")
    variables = site.hosts[node].path(variables_of(uuid))
    wait_until(lambda: BOOT_ORDER in variables.read_bytes(), "the firmware stores its boot order")
    return uuid


def test_worker_takes_uefi_variables_that_belong_to_qemu_along(site):
    uuid = boot_with_uefi(site, "efi", "h1")
    path = variables_of(uuid)
    assert site.hosts["h1"].run(f"stat -c %U {path}") == "libvirt-qemu"
    assert site.hosts["h1"].run(f"runuser -u nobody -- cat {path}", check=False) == ""

    for target in ("h2", "h1"):
        fleet(site, f"instance migrate efi --to {target} --wait")
        assert site.hosts[target].run(f"virsh domstate {uuid}") == "running"
        assert BOOT_ORDER in site.hosts[target].path(path).read_bytes()

    fleet(site, "instance stop efi --force --wait")
    written = site.hosts["h1"].run(f"sha256sum {path}")
    for target in ("h2", "h1"):
        fleet(site, f"instance migrate efi --to {target} --wait")
        assert site.hosts[target].run(f"sha256sum {path}") == written
    fleet(site, "instance start efi --wait")
    delete(site, "efi")


@on_both_releases
def test_fork_and_restore_keep_uefi_variables(site, name):
    guest, host = f"efi-{name}", site.hosts[name]
    path = variables_of(boot_with_uefi(site, guest, name))

    fleet(site, f"instance fork {guest} --name {guest}-2 --wait")
    assert BOOT_ORDER in host.path(variables_of(show(site, f"{guest}-2")["uuid"])).read_bytes()
    delete(site, f"{guest}-2")

    fleet(site, f"snapshot create {guest} --name {guest} --wait")
    fleet(site, f"instance stop {guest} --force --wait")
    host.run(f"shred --iterations=0 --zero --exact {path}")
    fleet(site, f"instance restore {guest} --snapshot {guest} --wait")
    assert BOOT_ORDER in host.path(path).read_bytes()
    fleet(site, f"instance start {guest} --wait")
    delete(site, guest)
    fleet(site, f"snapshot delete {guest}")


@pytest.mark.parametrize(("name", "other"), [("h1", "h2"), ("h2", "h1")])
def test_worker_copies_a_tpm_that_it_cannot_read(site, name, other):
    def maker_on(node, uuid):
        """The certificates in a TPM's state name the domain for which it was made."""
        return site.hosts[node].run(
            f"grep -aoE 'fleet-probe-[0-9a-f-]{{36}}' /var/lib/libvirt/swtpm/{uuid}/tpm2/*permall"
        )

    guest = f"tpm-{name}"
    host = site.hosts[name]
    uuid = create(site, guest, name, "--image efi --tpm")
    made = maker_on(name, uuid)
    assert host.run(f"ps -o user= $(pgrep -f '^[^ ]*swtpm socket .*{uuid}')") == "tss"
    host.run(f"runuser -u sf -- test ! -r /var/lib/libvirt/swtpm/{uuid}/tpm2")

    fleet(site, f"snapshot create {guest} --name {guest} --wait")
    copy = create(site, f"{guest}-2", other, f"--snapshot {guest}")

    assert maker_on(other, copy) == made
    delete(site, guest, f"{guest}-2")
    fleet(site, f"snapshot delete {guest}")
    assert [site.hosts[node].run("ls /var/lib/libvirt/swtpm") for node in (name, other)] == ["", ""]


@on_both_releases
def test_tpm_helper_is_confined_and_follows_the_worker(site, name):
    host = site.hosts[name]
    host.run("systemd-analyze verify sf-tpm.socket sf-tpm.service; systemd-analyze security --threshold=20 sf-tpm")
    assert host.run("stat -c '%U %G %a' /run/sf-tpm.sock") == "root sf 660"
    pid = host.unit("sf-tpm", "MainPID")
    assert host.run(f"grep ^CapEff /proc/{pid}/status").split()[1] == f"{CAP_DAC_OVERRIDE:016x}"
    assert host.run(f"findmnt --task {pid} --noheadings --output OPTIONS /").startswith("ro,")

    host.run("systemctl restart sf-worker")

    assert host.unit("sf-tpm", "MainPID") not in {pid, "0"}


def test_nodes_get_an_image_whose_url_is_gone(site):
    control = site.hosts["c1"]
    url = f"http://{control.address}:8000/disk"
    control.run("mkdir /srv/www; cp /root/sector /srv/www/disk; printf published | dd of=/srv/www/disk seek=1")
    control.run("truncate --size=1M /srv/www/disk; systemd-run --unit=www python3 -m http.server -d /srv/www 8000")
    wait_until(lambda: control.run("ss -Hltn sport 8000"), "the web server listens")
    fleet(site, f"image add published {url}")
    control.run("systemctl stop www")

    create(site, "published", "h1", "--image published")
    fleet(site, "instance migrate published --to h2 --wait")

    assert fleet(site, "instance console published") == "U"
    delete(site, "published")


@on_both_releases
def test_paused_guest_is_shown_and_a_panicked_one_restarts(site, name):
    guest, host = f"halted-{name}", site.hosts[name]
    uuid = create(site, guest, name, "--image tiny --network user --restart on-failure")

    wait_for_prompt(site, guest)
    host.run(f"virsh suspend {uuid}")
    wait_until(lambda: show(site, guest)["pause_reason"] == "user", "the pause is shown")
    fleet(site, f"instance start {guest} --wait")
    before = host.run(f"virsh domid {uuid}")

    fleet(site, f"instance console {guest} --attach <<< 'echo c >/proc/sysrq-trigger'")

    wait_until(lambda: fleet(site, f"instance console {guest}").count("FLEET-UP") == 2, "the guest boots again")
    assert host.run(f"virsh domid {uuid}") != before
    delete(site, guest)


def test_guest_runs_through_restarts_and_migrations(site):
    uuid = create(site, "mover", "h1")
    for source, target in (("h1", "h2"), ("h2", "h1")):
        site.hosts[source].run("systemctl restart libvirtd sf-worker")
        fleet(site, f"instance migrate mover --to {target} --wait")
    assert fleet(site, "instance console mover") == "U"

    fleet(site, "instance stop mover --force --wait")
    fleet(site, "instance migrate mover --to h2 --wait")
    assert site.hosts["h2"].run(f"virsh domstate {uuid}") == "shut off"
    delete(site, "mover")


@on_both_releases
def test_reboot_powers_guest_off_and_starts_it_again(site, name):
    guest, host = f"linux-{name}", site.hosts[name]
    create(site, guest, name, "--image tiny --network nat --network lan")
    wait_until(lambda: "192.168.122." in fleet(site, f"instance show {guest}"), "the guest gets an address")

    host.reboot()

    wait_until(lambda: host.run("virsh list --name", check=False), "the worker starts the guest")
    wait_until(lambda: fleet(site, f"instance console {guest}").count("FLEET-UP") == 2, "the guest boots")
    assert "Power down" in fleet(site, f"instance console {guest}")
    assert "spare" in host.run("ip link show master br0")
    delete(site, guest)


@on_both_releases
def test_console_attaches_with_the_roles_accounts_and_tls(site, name):
    guest = f"shell-{name}"
    create(site, guest, name, "--image tiny --network user")
    wait_for_prompt(site, guest)

    # The sum shows that the guest ran the line, and did not only echo it.
    assert "sum=42" in fleet(site, f"instance console {guest} --attach < <(echo 'echo sum=$((40 + 2))'; sleep 10)")

    assert "sum=42" in fleet(site, f"instance console {guest}")
    wait_until(lambda: "console detached" in fleet(site, f"instance events {guest}"), "the end is audited")
    assert site.hosts["c1"].run("grep -rlE 'sum=|console-(in|out)put' /var/lib/redis", check=False) == ""
    delete(site, guest)


@on_both_releases
def test_only_libvirt_certificate_opens_libvirtd(site, name):
    # openssl presents any certificate, while virsh would refuse it itself. libvirtd sends 01 to a client it accepts.
    for folder, answer in (("pki/libvirt", "01"), ("pki/qemu", ""), ("sf/tls", "")):
        client = (
            f"openssl s_client -quiet -connect {name}:16514 -cert /etc/{folder}/cert.pem -key /etc/{folder}/key.pem"
        )
        assert site.hosts["h1"].run(f"od -An -tx1 -N1 <({client} 2>/dev/null); kill $! || true") == answer


def test_second_run_changes_nothing_and_names_blocked_pair(site):
    rule = "INPUT -p tcp --dport 49152:49215 -j REJECT --reject-with icmp-host-prohibited"
    site.hosts["h2"].run(f"iptables -A {rule}")
    done = apply_role(site)
    site.hosts["h2"].run(f"iptables -D {rule}")

    assert "h1 cannot migrate to qemu+tls://192.0.2.12/system: TCP port" in done.output
    assert [(done.counts(name)["changed"], done.counts(name)["failed"]) for name in ("h1", "h2")] == [(0, 1), (0, 0)]


def test_bridge_never_takes_the_interface_of_the_host(site):
    done = apply_role(site, sf_bridges={"br1": "eth0"})

    assert "br1 would cut the host off" in done.output
    assert done.counts("h1")["changed"] == 0
