import os
import threading
from unittest.mock import Mock

import pytest

from fleet.hypervisor.libvirt.boot.variable_watch import PAUSE_SECONDS, VariableWatch, WatchedFile
from fleet.model.domains.driver_errors import HypervisorError, refused


class Node:
    def __init__(self, folder, **root_pools):
        self.now = 0
        self.copy_seconds = 0
        self.copied = []
        self.files = {name: WatchedFile(name, folder / name, pool) for name, pool in root_pools.items()}
        self.list_files = Mock(return_value=list(self.files.values()))
        self.copy = Mock(side_effect=self.record)
        self.watch = VariableWatch(self.list_files, self.copy, lambda: self.now)
        self.write(*self.files)

    def record(self, name):
        self.copied.append(name)
        self.now += self.copy_seconds
        return True

    def write(self, *names):
        for name in names:
            self.files[name].path.touch()
            os.utime(self.files[name].path, (self.now, self.now))

    def look(self, times=1, writers=()):
        for _ in range(times):
            self.write(*writers)
            for look in self.watch.step():
                look.result(30)
            self.now += 1


def test_only_a_change_costs_a_call_and_the_next_look_makes_it(tmp_path):
    node = Node(tmp_path, a="vms", b="vms")
    node.look(60)
    node.look(writers=["b"])

    assert node.copied == ["a", "b", "b"]
    node.list_files.assert_called_once()


def test_guest_that_writes_in_a_loop_gets_one_copy_for_each_pause_and_a_last_one(tmp_path):
    node = Node(tmp_path, a="vms")
    node.look(60, writers=["a"])
    node.look(60)

    assert len(node.copied) == 60 / PAUSE_SECONDS + 1


def test_quiet_guest_goes_before_those_that_write_in_a_loop(tmp_path):
    node = Node(tmp_path, a="vms", b="vms", c="vms", quiet="vms")
    node.copy_seconds = 10
    node.look(20, writers="abc")
    node.copied.clear()

    node.look(writers=node.files)

    assert node.copied == ["quiet"]


def test_failed_listing_and_failed_or_skipped_copies_are_repeated(tmp_path):
    node = Node(tmp_path, a="vms")
    node.list_files.side_effect = [refused("libvirt restarts"), node.list_files.return_value]
    node.copy.side_effect = [refused("the pool is full"), False, True]
    with pytest.raises(HypervisorError):
        node.look()

    node.look(60)

    assert node.copy.call_count == 3


def test_hanging_pool_takes_one_thread_and_holds_up_no_other(tmp_path):
    node = Node(tmp_path, a="hangs", b="vms")
    answers = threading.Event()
    node.copy.side_effect = lambda name: answers.wait(60) if name == "a" else node.record(name)
    _, sound = node.watch.step()
    sound.result(30)

    node.look(10)
    node.look(writers="ab")
    answers.set()

    assert node.copied == ["b", "b"]
