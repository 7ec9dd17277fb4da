"""One guest on KVM under AppArmor, through its life. Each test leaves it running."""

import pytest

from tests.lab.guests import Guest, created, deleted_afterwards
from tests.lab.lab import wait_for
from tests.support.programs.terminal import ESCAPE, Terminal

# What libvirt and QEMU keep outside of a guest's folder.
TRACES = "ls /var/lib/sf/blobs/snapshot-sockets /etc/apparmor.d/libvirt /var/log/libvirt/qemu"


@pytest.fixture(scope="module")
def web(lab):
    with created(lab, "web", "--node h1 --restart on-failure --max-cpus 2 --max-memory 1G") as guest:
        guest.wait_for_boot()
        yield guest


def test_node_check_passes_with_kvm(lab):
    assert "guests run with KVM" in lab.h1.run("/opt/sf/venv/bin/fleet node check")


def test_guest_runs_on_kvm_under_its_own_profile(lab, web):
    web.assert_confined_kvm(lab.h1)
    assert "kvm-clock" in web.run("cat /sys/devices/system/clocksource/*/available_clocksource")


def test_guest_is_on_the_bridge_and_fleet_knows_its_address(lab, web):
    assert lab.h1.run("ls /sys/class/net/lan/brif | tr -d 0-9").split() == ["eth", "vnet"]
    assert web.address().startswith("198.51.100.")


def test_disk_and_network_rates_are_those_that_the_guest_counts(lab, web):
    # The load lasts for more than two of the node's windows, so its latest one lies within.
    script = """
        count() { echo $(cut -d' ' -f1 /proc/uptime) $(awk '{ print $7 * 512 }' /sys/block/vda/stat) \
            $(cat /sys/class/net/eth0/statistics/tx_bytes); }
        count
        end=$(($(date +%s) + 150))
        while [ $(date +%s) -lt $end ]; do
            dd if=/dev/zero of=/data/load bs=64k count=4 conv=fsync 2>/dev/null
            yes | head -c 20000
            sleep 1
        done
        count
    """
    first, *_, last = web.run(script).splitlines()
    seconds, written, sent = (float(end) - float(start) for start, end in zip(first.split(), last.split(), strict=True))

    (shown,) = (guest for guest in lab.json("top")["busiest"] if guest["name"] == "web")
    assert shown["disk_write_bytes_per_second"] == pytest.approx(written / seconds, rel=0.3)
    assert shown["network_out_bytes_per_second"] == pytest.approx(sent / seconds, rel=0.3)
    assert shown["network_in_bytes_per_second"] < shown["network_out_bytes_per_second"] / 2


def test_console_shows_the_boot_and_takes_commands(lab, web):
    assert "FLEET-UP" in lab.fleet("instance console web")
    with Terminal(lab.command("instance console web --attach", "-tt"), {}) as terminal:
        terminal.expect(b"attached to web")
        terminal.press(b"echo $((6 * 7)) >/tmp/typed; echo done-$?\r")
        terminal.expect(b"done-0")
        terminal.press(ESCAPE)
        assert terminal.exit_code() == 0

    assert web.run("cat /tmp/typed") == "42"


def test_running_guest_grows_and_gives_a_vcpu_back(lab, web):
    boot_id = web.boot_id()

    lab.complete("instance resize web --cpus 2 --memory 256M --disk 2G")
    wait_for(lambda: web.run("nproc") == "2", "the guest uses its new vCPU")
    assert int(web.run("awk '/MemTotal/ { print $2 }' /proc/meminfo")) > 128 * 1024
    assert int(web.run("cat /sys/block/vda/size")) * 512 == 2 * 2**30

    lab.complete("instance resize web --cpus 1")
    wait_for(lambda: web.run("nproc") == "1", "the guest gives its vCPU back")
    assert web.boot_id() == boot_id


def test_reboot_keeps_the_data(lab, web):
    web.write("before the reboot")
    boot_id = web.boot_id()

    lab.complete("instance reboot web")
    web.wait_for_boot()

    assert web.boot_id() != boot_id
    assert web.read() == "before the reboot"


def test_snapshots_of_running_and_stopped_guest_bring_their_data_back(lab, web):
    web.write("while it ran")
    lab.complete("snapshot create web --name running")
    web.write("when it stopped")
    lab.complete("instance stop web")
    assert not web.qemu_pid(lab.h1)
    lab.complete("snapshot create web --name stopped")
    traces = lab.h1.run(TRACES)
    lab.complete("snapshot create web --name stopped-again")
    assert lab.h1.run(TRACES) == traces

    lab.complete("instance restore web --snapshot running")
    lab.complete("instance start web")
    with deleted_afterwards(lab, "copy"):
        lab.complete("instance create copy --snapshot stopped --node h2 --ssh-key /root/.ssh/authorized_keys")
        copy = Guest(lab, "copy")
        copy.wait_for_boot()
        assert copy.read() == "when it stopped"
    web.wait_for_boot()
    assert web.read() == "while it ran"


def test_fork_has_the_data_of_its_source_and_leaves_no_files(lab, web):
    web.write("before the fork")
    with deleted_afterwards(lab, "fork"):
        lab.complete("instance fork web --name fork")
        fork = Guest(lab, "fork")
        fork.wait_for_boot()

        fork.assert_confined_kvm(lab.h1)
        assert fork.read() == "before the fork"

    assert fork.uuid in lab.h1.run(TRACES)
    lab.h1.run("touch --date='8 days ago' /var/log/libvirt/qemu/*; systemctl start sf-tidy-libvirt")
    assert fork.uuid not in lab.h1.run(TRACES)
    assert f"libvirt-{web.uuid}" in lab.h1.run(TRACES).split()


@pytest.mark.parametrize("crash", ["panic", "kill"])
def test_crashed_guest_starts_again(lab, web, crash):
    web.write(f"before the {crash}")
    pid = web.qemu_pid(lab.h1)

    if crash == "panic":
        web.run("(sleep 2; echo c >/proc/sysrq-trigger) </dev/null >/dev/null 2>&1 &")
    else:
        lab.h1.run(f"kill -KILL {pid}")
    wait_for(lambda: web.qemu_pid(lab.h1) not in {"", pid}, "another QEMU starts")
    web.wait_for_boot()

    assert web.read() == f"before the {crash}"
    assert web.shown()["state"] == "running"


@pytest.mark.parametrize("for_memory", [True, False])
def test_only_an_oom_kill_is_reported_as_one(lab, for_memory):
    with created(lab, "victim", "--node h1 --restart no") as victim:
        victim.wait_for_boot()
        pid = victim.qemu_pid(lab.h1)

        if for_memory:
            scope = f"/sys/fs/cgroup/$(cut -d/ -f2,3 /proc/{pid}/cgroup)"
            lab.h1.run(f'cd "{scope}" && echo 0 >memory.swap.max && echo 8M >memory.max')
        else:
            lab.h1.run(f"kill -KILL {pid}")
        victim.wait_for_state("stopped")

        expected = "ran out of memory" if for_memory else "guest crashed"
        assert expected in lab.fleet("--json instance events victim")


def test_idle_guest_sleeps_and_wakes_with_its_memory(lab):
    with created(lab, "sleepy", "--node h2 --sleep-after 60s") as sleepy:
        sleepy.wait_for_boot()
        sleepy.run("echo only in memory >/tmp/note")
        sleepy.wait_for_state("sleeping")
        assert not sleepy.qemu_pid(lab.h2)

        lab.complete("instance start sleepy")

        sleepy.assert_confined_kvm(lab.h2)
        assert sleepy.run("cat /tmp/note") == "only in memory"

    assert lab.h2.run("virsh list --all --name; ls /var/lib/sf/instances") == ""
