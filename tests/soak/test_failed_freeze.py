"""The failure of a real guest agent's hook reaches the stored snapshot and a condition."""

import pytest

from tests.libvirt_node import libvirt_node
from tests.servers import wait_until
from tests.support.guests.general_tiny import START_AGENT, general_tiny

pytestmark = [pytest.mark.soak, pytest.mark.timeout(900)]

WRITE_HOOK = r"printf '#!/bin/sh\n[ $1 = thaw ]\n' >/run/hook; chmod +x /run/hook"
CAUSE = "fsfreeze hook has failed with status 1"


def test_snapshot_and_condition_name_the_failed_hook(host_packages):
    image_folder = general_tiny(host_packages).kernel.parent
    with libvirt_node(host_packages) as node:
        uuid = node.start_tiny(image_folder, "db")
        with node.attach("db") as terminal:
            terminal.expect(b"Ctrl-]")
            terminal.press(f"{WRITE_HOOK}; {START_AGENT} --fsfreeze-hook=/run/hook\r".encode())
            dump = ["virsh", "dumpxml", uuid]
            wait_until(lambda: "state='connected'" in node.host.run(dump).stdout, seconds=120, what="the agent")

        node.finish(node.caller.request("POST", "/instances/db/snapshots", {"name": "unfrozen"}))

        assert CAUSE in node.caller.snapshots.get("unfrozen").freeze_problem

        def names_cause() -> bool:
            conditions = node.caller.request("GET", "/attention")["conditions"]
            return any(CAUSE in condition["sentence"] for condition in conditions)

        wait_until(names_cause, seconds=120, what="the condition")
