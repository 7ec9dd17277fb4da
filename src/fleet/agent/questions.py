"""Answers the control plane's questions: a guest's console log, and the node's domains."""

from base64 import b64encode
from collections.abc import Callable
from dataclasses import asdict

from fleet.hypervisor.contract import Fault, Hypervisor, HypervisorError
from fleet.queue.questions import Message
from fleet.services.operations.node_queries import LIMIT_MAX


def answer_question(drivers: Callable[[str], Hypervisor], own_node: str, question: Message) -> Message:
    """`services/operations/node_queries.py` asks the questions."""
    try:
        if "console" in question:
            return _console(drivers(own_node), question)
        return _domains(drivers(question["node"]), question)
    except HypervisorError as error:
        return {"error": error.detail, "transient": error.transient}


def _console(driver: Hypervisor, question: Message) -> Message:
    limit = min(question["limit"], LIMIT_MAX)
    try:
        part = driver.console(question["console"], question["offset"], limit)
    except HypervisorError as error:
        if error.fault is Fault.NO_SUCH_DOMAIN:  # the guest is still being created
            return {"content": "", "next_offset": 0}
        raise
    return {"content": b64encode(part.content).decode(), "next_offset": part.next_offset}


def _domains(driver: Hypervisor, question: Message) -> Message:
    if question["adopt"]:
        driver.adopt(**question["adopt"])
    return {"domains": [asdict(domain) for domain in driver.domains()]}
