"""A clean reboot of a hypervisor that runs guests."""

from tests.lab.guests import created

CLEAN_SHUTDOWNS = "journalctl --boot=-1 --unit=libvirt-guests --output=cat"


def test_running_guest_shuts_down_and_returns_and_stopped_one_stays_off(lab):
    with created(lab, "web", "--node h2") as web, created(lab, "off", "--node h2") as off:
        lab.complete("instance stop off --force")
        web.wait_for_boot()
        # Only a clean shutdown of the guest writes this to its disk.
        web.run("echo 360000 | tee /proc/sys/vm/dirty_expire_centisecs /proc/sys/vm/dirty_writeback_centisecs")
        web.run("echo unsaved >/data/note")

        lab.h2.reboot()
        web.wait_for_boot()

        web.assert_confined_kvm(lab.h2)
        assert web.read() == "unsaved"
        assert f"Shutdown of guest {web.uuid} complete" in lab.h2.run(CLEAN_SHUTDOWNS)
        assert not off.qemu_pid(lab.h2)
        lab.wait_for_node("h2")
        assert web.shown()["state"] == "running"
        assert off.shown()["state"] == "stopped"
        assert lab.h2.run("systemctl --failed --plain --no-legend") == ""
