"""Live migration with local disks, between h1 and the older processor of h2."""

from concurrent.futures import ThreadPoolExecutor

from tests.deploy.wire import CAPTURE, CAPTURING
from tests.lab.guests import COMMON_MODEL, cpu_model, created
from tests.lab.lab import wait_for

NEWER_FEATURE = "avx2"
# Rewrites 48 MiB until /tmp/stop exists. A lost write leaves a gap in /tmp/rounds.
DIRTY_MEMORY = """
cd /tmp
head -c 1048576 /dev/urandom >seed
for copy in $(seq 8); do cat seed; done >source
(
  trap '' HUP
  round=0
  until [ -e stop ]; do
    round=$((round + 1))
    dd if=source of=target$((round % 6)) bs=1M conv=notrunc
    echo $round >>rounds
  done
  echo $round >last
) </dev/null >/dev/null 2>&1 &
"""


def cpu_flags(guest) -> list[str]:
    return guest.run("grep -m1 ^flags /proc/cpuinfo").split()


def test_guest_with_a_common_model_migrates_both_ways_over_tls(lab):
    with cpu_model(lab, COMMON_MODEL), created(lab, "web", "--node h1 --cpus 2") as web:
        web.wait_for_boot()
        assert "QEMU Virtual CPU" in web.run("grep -m1 'model name' /proc/cpuinfo")
        web.write("on h1")
        boot_id = web.boot_id()

        with ThreadPoolExecutor() as pool:
            capture = pool.submit(lab.site.run, "python3", "-c", CAPTURE, "h2-site")
            wait_for(lambda: lab.site.run("ls", CAPTURING, check=False), "the capture starts")
            try:
                lab.complete("instance migrate web --to h2")
            finally:
                lab.site.run("rm", CAPTURING)
        size, readable = map(int, capture.result().split())

        assert size > 10_000_000
        assert readable == 0
        web.assert_confined_kvm(lab.h2)
        assert web.read() == "on h1"
        arguments = lab.h2.run(f"xargs -0 </proc/{web.qemu_pid(lab.h2)}/cmdline")
        for tuning in ('"id":"iothread1"', '"aio":"native"', '"mq":true'):
            assert tuning in arguments
        assert web.uuid not in lab.h1.run("virsh list --all --uuid; ls /var/lib/sf/instances")

        web.write("on h2")
        lab.complete("instance migrate web --to h1")

        web.assert_confined_kvm(lab.h1)
        assert web.read() == "on h2"
        assert web.boot_id() == boot_id


def test_new_guest_migrates_to_the_older_processor_and_back(lab):
    with created(lab, "old", "--node h1") as old:
        old.wait_for_boot()
        boot_id = old.boot_id()
        assert NEWER_FEATURE not in cpu_flags(old)

        for machine in (lab.h2, lab.h1):
            lab.complete(f"instance migrate old --to {machine.name}")
            old.assert_confined_kvm(machine)
            assert old.boot_id() == boot_id


def test_guest_of_the_newer_processor_is_refused_beforehand_and_moves_when_stopped(lab):
    with cpu_model(lab, "host-model"), created(lab, "new", "--node h1") as new:
        new.wait_for_boot()
        assert NEWER_FEATURE in cpu_flags(new)
        new.write("on h1")

        refused = lab.attempt("instance migrate new --to h2")

        assert refused.returncode != 0
        assert NEWER_FEATURE in refused.stderr
        assert [operation["kind"] for operation in new.operations()] == ["create"]

        lab.complete("instance stop new")
        lab.complete("instance migrate new --to h2")
        lab.complete("instance start new")
        new.wait_for_boot()

        assert NEWER_FEATURE not in cpu_flags(new)
        assert new.read() == "on h1"


def test_throttled_guest_is_healthy_after_a_finish(lab):
    with created(lab, "busy", "--node h2", memory="256M") as busy:
        busy.wait_for_boot()
        boot_id = busy.boot_id()
        busy.run(DIRTY_MEMORY)
        lab.fleet("instance migrate busy --to h1 --bandwidth 4")
        [uuid] = [operation["uuid"] for operation in busy.operations() if operation["kind"] == "migrate"]

        def is_throttled():
            operation = lab.json(f"operation show {uuid}")
            assert operation["finished_at"] is None, operation
            return bool(operation["throttle_percent"])

        wait_for(is_throttled, "the guest is throttled")
        lab.fleet(f"operation finish {uuid}")
        wait_for(lambda: lab.json(f"operation show {uuid}")["finished_at"], "the migration ends")

        busy.assert_confined_kvm(lab.h1)
        assert busy.boot_id() == boot_id
        wait_for(lambda: busy.run("touch /tmp/stop; cat /tmp/last", check=False), "the load ends")
        busy.run("set -e; cd /tmp; seq $(cat last) | cmp - rounds; for file in target*; do cmp source $file; done")
        assert busy.run("dmesg | grep -E 'Oops|segfault|Bad page|general protection' || true") == ""
