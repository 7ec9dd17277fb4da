"""When a migration counts as stuck, for given statistics of its job."""

from fleet.hypervisor.libvirt.convergence import Convergence


def memory(number, remaining, throttle=0):
    figures = {"memory_total": 1000, "memory_remaining": remaining, "data_total": 1000, "data_remaining": remaining}
    return {**figures, "memory_iteration": number, "auto_converge_throttle": throttle}


def disks(total, remaining):
    return {"data_total": total, "data_remaining": remaining}


def failure_time(jobs, interval_seconds, pause_seconds=0):
    convergence = Convergence(now=0, size_gb=1, throttle_seconds=100)
    for number, job in enumerate(jobs):
        now = number * interval_seconds
        convergence.observe(job, now)
        if convergence.problem(now, pause_seconds):
            return now
    return None


def passes(sizes, throttle):
    return [memory(number, left, throttle) for number, size in enumerate(sizes) for left in (size, size // 2, 1)]


def test_shrinking_passes_outlast_both_limits():
    assert failure_time(passes([1000, 800, 600, 400], throttle=50), 3000) is None


def test_equal_passes_fail_after_the_time_of_throttling():
    jobs = passes([1000] + [800] * 20, throttle=50)  # the last low is at 50 s
    assert failure_time(jobs, 10) == 160
    assert failure_time(jobs, 10, pause_seconds=200) == 360


def test_time_without_a_throttle_does_not_count():
    assert failure_time([memory(1, 500)] * 30 + [memory(1, 500, throttle=20)] * 30, 10) == 400


def test_a_finished_disk_hides_no_progress_of_a_larger_disk_or_the_memory():
    jobs = [disks(10, 10), disks(10, 0), disks(900, 800), disks(900, 400), disks(900, 0), *passes([1000], throttle=0)]
    assert failure_time(jobs, 500) is None
    assert failure_time(jobs, 3000) is None


def test_a_disk_that_is_written_as_fast_as_it_is_copied_ends_at_the_limit():
    assert failure_time([disks(total, 500) for total in range(1000, 1020)], 100) == 900
