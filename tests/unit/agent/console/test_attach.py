"""The sessions of a node whose guests hang."""

import threading
from queue import SimpleQueue
from unittest.mock import Mock

from fleet.agent.console.attach import OPENING_MAX, Consoles
from fleet.model.domains.driver_errors import Fault, HypervisorError
from fleet.queue.console import SessionKind
from fleet.queue.questions import ANSWERING_MAX
from fleet.time_limit import in_thread

SECONDS_MAX = 60
KINDS = (SessionKind.SERIAL, SessionKind.SCREEN, SessionKind.KEYS)


def test_hung_guests_leave_threads_for_other_questions():
    def hang(uuid):
        waiting.put(uuid)
        assert may_end.wait(SECONDS_MAX)
        raise HypervisorError(Fault.TIMED_OUT, "libvirt did not answer")

    def open_session(number):
        question = {"session": "s", "node_id": 1, "namespace": f"tenant-{number}", "may_exceed": True}
        return consoles.attach({KINDS[number % len(KINDS)]: f"guest-{number}", **question})

    waiting = SimpleQueue()
    may_end = threading.Event()
    consoles = Consoles(Mock(open_serial_port=hang, open_screen=hang, open_keyboard=hang), Mock())
    hung = [in_thread("answer", lambda number=number: open_session(number)) for number in range(OPENING_MAX)]
    try:
        for _ in hung:
            waiting.get(timeout=SECONDS_MAX)

        refusals = [open_session(number) for number in range(OPENING_MAX, 2 * ANSWERING_MAX)]
    finally:
        may_end.set()

    assert len(hung) < ANSWERING_MAX
    assert all("too many" in refusal["error"] and refusal["transient"] for refusal in refusals)
    assert all("QEMU" in answer.result(SECONDS_MAX)["error"] for answer in hung)
    assert "QEMU" in open_session(0)["error"]
