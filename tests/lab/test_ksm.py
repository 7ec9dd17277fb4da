"""The role's `sf_ksm` on a real kernel, and what fleet reports of it."""

from tests.lab.lab import wait_for

KSM = "/sys/kernel/mm/ksm"
# Leaves 15 % of the memory available. 100 MiB of the rest are equal pages that KSM may merge, as QEMU's are.
HOG = """
import mmap, re, signal
memory_kb = {name: int(kb) for name, kb in re.findall(r"(\\w+): +(\\d+)", open("/proc/meminfo").read())}
equal = mmap.mmap(-1, 100 << 20, mmap.MAP_PRIVATE)
equal.madvise(mmap.MADV_MERGEABLE)
equal.write(b"x" * len(equal))
size = (memory_kb["MemAvailable"] - memory_kb["MemTotal"] * 15 // 100) * 1024 - len(equal)
other = mmap.mmap(-1, size, mmap.MAP_PRIVATE | mmap.MAP_POPULATE)
signal.pause()
"""


def test_pages_are_merged_only_while_memory_is_short_and_the_node_reports_it(lab):
    def saved_mb() -> int:
        counts = lab.h2.run(f"cd {KSM}; cat pages_sharing pages_shared pages_unshared pages_volatile")
        pages = [int(count) for count in counts.split()]
        return (4096 * pages[0] - 64 * sum(pages)) // 2**20

    assert lab.h2.run(f"cat {KSM}/run") == "0"

    lab.h2.run("cat >/root/hog.py; systemd-run --unit=hog python3 /root/hog.py", stdin=HOG)
    try:
        wait_for(lambda: saved_mb() >= 97, "KSM merges the equal pages")
        wait_for(
            lambda: lab.json("node show h2")["metrics"]["memory_ksm_saved_mb"] == saved_mb(), "h2 reports the savings"
        )
    finally:
        lab.h2.run("systemctl stop hog")

    wait_for(lambda: lab.h2.run(f"cat {KSM}/run") == "0", "merging stops")
