"""Both hypervisors with an RBD pool."""

from tests.lab.guests import created
from tests.lab.lab import wait_for

STAGE = "ceph"
BOOT_ORDER = "BootOrder".encode("utf-16-le").hex()  # the name of a UEFI variable


def test_running_uefi_guest_migrates_without_its_disk(lab):
    wait_for(lambda: all(lab.has_room(f"--node {name} --pool ceph") for name in lab.hypervisors), "the pool is online")
    # On the older processor, so that it can run on both.
    with created(lab, "web", "--node h2 --pool ceph", image="tiny-uefi", memory="256M") as web:
        web.wait_for_boot()
        web.assert_confined_kvm(lab.h2)
        assert web.run("cat /sys/firmware/efi/fw_platform_size") == "64"
        boot_id = web.boot_id()
        web.write("on h2")

        lab.complete("instance migrate web --to h1")

        web.assert_confined_kvm(lab.h1)
        assert '"driver":"rbd"' in lab.h1.run(f"xargs -0 </proc/{web.qemu_pid(lab.h1)}/cmdline")
        assert web.boot_id() == boot_id
        assert web.read() == "on h2"
        web.write("on h1")
        assert web.read() == "on h1"
        variables = lab.h1.run(f"basenc --base16 --wrap=0 /var/lib/sf/blobs/pools/ceph/{web.uuid}/nvram.fd")
        assert BOOT_ORDER in variables.lower()
        assert lab.h2.run("virsh list --all --name") == ""
