"""A Debian guest with an automatic address loses its boot to `/etc/fstab`, and is rescued with its own image."""

import subprocess

import pytest

from tests.hypervisor.system_libvirt import system_libvirt
from tests.libvirt_node import libvirt_node
from tests.provision import IPTABLES, SSH, required
from tests.soak.debian_image import debian_image, debian_uefi_image
from tests.soak.node_commands import BOOT_SECONDS_MAX, fleet, follow_console
from tests.support.guests.ssh_guest import new_key

COMMAND_SECONDS_MAX = 300
ADDRESS = "192.0.2.50"
OWN_ROOT = "/dev/disk/by-id/virtio-root-part1"
USER_DATA = """#cloud-config
locale: C.UTF-8
ssh_genkeytypes: [ed25519]
runcmd:
  - echo ran >>/root/first-boot
  - echo USER-DATA-RAN >/dev/ttyS0
"""
# It has no DHCP server.
BRIDGE = """
ip link add name lan0 up type bridge
ip address add 192.0.2.1/24 dev lan0
echo "<network><name>lan</name><forward mode='bridge'/><bridge name='lan0'/></network>" >/run/network.xml
virsh --connect qemu:///system net-create /run/network.xml
"""


@pytest.mark.timeout(3600)
@pytest.mark.parametrize("firmware", ["bios", "uefi"])
def test_broken_fstab_is_repaired_and_the_host_keys_stay(host_packages, hosts_folder, tmp_path, firmware):
    required(IPTABLES)
    image = debian_uefi_image(12) if firmware == "uefi" else debian_image(12)
    user_data = tmp_path / "user-data"
    user_data.write_text(USER_DATA)
    (tmp_path / "rescue").mkdir()
    own_key = new_key(tmp_path)
    rescue_key = new_key(tmp_path / "rescue")

    with system_libvirt(host_packages, hosts_folder) as (host, uri):
        enter = ["nsenter", "--net", "--target", str(host.pid)]
        subprocess.run([*enter, "--mount", "sh", "-ec", BRIDGE], check=True, timeout=COMMAND_SECONDS_MAX)
        settings = {
            "LIBVIRT_URI": uri,
            "NODE_NETWORKS": "lan=libvirt:lan",
            "INSTANCES_PATH": str(hosts_folder / "node/guests"),
            "BLOBS_PATH": str(hosts_folder / "node"),
        }

        def ssh(key, script):
            """Each key has its own known hosts, and refuses a host key that has changed."""
            options = ["-F", "none", "-i", key, "-oBatchMode=yes", f"-oConnectionAttempts={COMMAND_SECONDS_MAX}"]
            options += ["-oStrictHostKeyChecking=accept-new", f"-oUserKnownHostsFile={key.with_name('known_hosts')}"]
            command = [*enter, required(SSH).path, *options, f"root@{ADDRESS}", f"set -e; {script}"]
            done = subprocess.run(command, capture_output=True, text=True, timeout=BOOT_SECONDS_MAX, check=False)
            assert done.returncode == 0, f"{script}: {done.stdout}{done.stderr}"
            return done.stdout.split()

        with libvirt_node(host_packages, settings=settings) as node:
            node.caller.request("PUT", "/admin/config/SCHEDULER_TARGET_LOAD", {"value": 0})  # it is this machine's
            fleet(node, "image", "add", "debian", image)
            addresses = ("--subnet", "192.0.2.0/24", "--gateway", "192.0.2.1", "--range", f"{ADDRESS}-{ADDRESS}")
            fleet(node, "network", "create", "prod", "--on", "lan", *addresses)
            fleet(
                node,
                *("instance", "create", "db", "--image", "debian", "--memory", "512M", "--disk", "2G", "--wait"),
                *("--ssh-key", own_key.with_suffix(".pub"), "--user-data", user_data, "--network", "prod"),
            )
            follow_console(node, "db", "USER-DATA-RAN")
            identity = "hostname; cat /etc/ssh/ssh_host_*.pub /root/first-boot /root/.ssh/authorized_keys"
            before = ssh(own_key, identity)

            ssh(own_key, "echo 'none /srv nosuchfs defaults 0 0' >>/etc/fstab; sync")
            fleet(node, "instance", "reboot", "db", "--hard", "--wait")
            follow_console(node, "db", "emergency mode")
            fleet(node, "instance", "stop", "db", "--force", "--wait")

            options = ("--image", "debian", "--ssh-key", rescue_key.with_suffix(".pub"), "--wait")
            print(fleet(node, "instance", "rescue", "db", *options))
            name, booted_uuid, own_uuid = ssh(
                rescue_key,
                f"udevadm wait --timeout={COMMAND_SECONDS_MAX} {OWN_ROOT}; test ! -e /root/first-boot; "
                f"hostname; findmnt -no UUID /; blkid -o value -s UUID {OWN_ROOT}",
            )
            assert (name, booted_uuid) == ("rescue-db", own_uuid)
            ssh(rescue_key, f"mount {OWN_ROOT} /mnt; sed -i /nosuchfs/d /mnt/etc/fstab; umount /mnt")
            fleet(node, "instance", "stop", "db", "--wait")
            assert list(hosts_folder.glob("node/guests/*/rescue.*")) == []

            fleet(node, "instance", "start", "db", "--wait")

            assert ssh(own_key, f"cloud-init status --wait >/dev/null; {identity}") == before
