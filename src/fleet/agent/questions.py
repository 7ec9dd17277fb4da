"""Answers the control plane's questions: a guest's console log, and the node's domains."""

from base64 import b64encode
from collections.abc import Callable
from dataclasses import asdict

from fleet.hypervisor.contract import Fault, Hypervisor, HypervisorError
from fleet.queue.questions import Message
from fleet.services.operations.node_queries import LIMIT_MAX


def answer_question(drivers: Callable[[str], Hypervisor], own_node: str, question: Message) -> Message:
    """The worker's side of the requests above."""
    try:
        if "console" in question:
            part = drivers(own_node).console(question["console"], question["offset"], min(question["limit"], LIMIT_MAX))
            return {"content": b64encode(part.content).decode(), "next_offset": part.next_offset}
        driver = drivers(question["node"])
        if question["adopt"]:
            driver.adopt(**question["adopt"])
        return {"domains": [asdict(domain) for domain in driver.domains()]}
    except HypervisorError as error:
        if "console" in question and error.fault is Fault.NO_SUCH_DOMAIN:  # the guest is still being created
            return {"content": "", "next_offset": 0}
        return {"error": error.detail, "transient": error.transient}
