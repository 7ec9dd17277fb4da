"""Answers the control plane's questions: a guest's console, load and UEFI variables; the node's load and domains."""

import json
from base64 import b64encode
from collections.abc import Callable
from dataclasses import asdict, replace
from typing import Any, Final
from uuid import UUID

from fleet.agent.console.attach import Consoles
from fleet.agent.fencing.unblocking import Unblocker
from fleet.agent.node import leftovers
from fleet.agent.node.domain_reports import measured_domains
from fleet.hypervisor.contract import Hypervisor
from fleet.measure.load_history import LoadHistory
from fleet.model.config.machine_config import MACHINE_KEYS
from fleet.model.disks import disks_from_json
from fleet.model.domains.driver_errors import Fault, HypervisorError, StorageOffline
from fleet.queue.console import SessionKind
from fleet.queue.questions import ANSWER_SECONDS, Message
from fleet.services.operations.node.node_queries import LIMIT_MAX
from fleet.sysfs.boot_id import boot_id

PAGE_BYTES: Final = 4 * 1024**2  # the domain that passes this size ends a page
SIZES_SECONDS: Final = ANSWER_SECONDS - 2


def answer_question(  # noqa: PLR0911 - one return for each kind of question
    drivers: Callable[[str], Hypervisor],
    own_node: str,
    question: Message,
    consoles: Consoles | None = None,
    blobs_path: str | None = None,
    *,
    unblocker: Unblocker | None = None,
) -> Message:
    """`services/operations/node/node_queries.py` asks the questions."""
    if "ping" in question:  # the worker must be heard even if its hypervisor hangs
        return {}
    if any(kind in question for kind in SessionKind) and consoles is not None:
        return consoles.attach(question)
    if ("load" in question or "node_load" in question) and blobs_path is not None:
        return _load(blobs_path, question)
    try:
        if "unblock" in question and unblocker is not None:
            return unblocker.answer(question)
        if "end_guests" in question and unblocker is not None:
            return unblocker.end_guests(question["end_guests"])
        if "leftovers" in question:
            return leftovers.answer(drivers(question["node"]), question)
        if "surviving_disks" in question:
            return _surviving_disks(drivers(question["node"]), question)
        if "switch_signs" in question:
            return _switch_signs(drivers(question["node"]), question)
        if "definition" in question:
            xml = drivers(question["node"]).stored_definition(question["definition"])
            return {"xml": xml, "host_boot_id": boot_id()}
        if "console" in question:
            return _console(drivers(own_node), question)
        if "variables" in question or "release_hold" in question:
            return _migration(drivers(own_node), question)
        return _domains(drivers(question["node"]), question)
    except HypervisorError as error:
        return {"error": error.detail, "transient": error.transient}
    except StorageOffline as offline:
        return {"error": str(offline), "transient": True}


def _migration(driver: Hypervisor, question: Message) -> Message:
    if "variables" in question:
        return {"packed": b64encode(driver.hand_out_variables(question["variables"])).decode()}
    driver.release_hold(question["release_hold"])
    return {}


def _switch_signs(driver: Hypervisor, question: Message) -> Message:
    uuid = str(UUID(question["switch_signs"]))  # it becomes a part of a path
    return {"signs": asdict(driver.switch_signs(uuid, question["disk"], question["pool"]))}


def _surviving_disks(driver: Hypervisor, question: Message) -> Message:
    uuid = str(UUID(question["surviving_disks"]))  # it becomes a part of a path
    return {"names": sorted(driver.surviving_disks(uuid, disks_from_json(question["disks"])))}


def _load(blobs_path: str, question: Message) -> Message:
    # The name and the uuid are parsed, because both become parts of a path.
    history = LoadHistory(blobs_path, MACHINE_KEYS["NODE_NAME"].parse(question["node"]))
    try:
        if "node_load" in question:
            return history.of_node()
        return history.of_guest(str(UUID(question["load"])))
    except OSError as error:
        return {"error": f"the node cannot read the history of the load: {error.strerror}", "transient": True}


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
    domains = measured_domains(driver, SIZES_SECONDS) if question.get("disks") else driver.domains()
    if "only" in question:
        domains = [domain for domain in domains if domain.uuid == question["only"]]
    if not question.get("requests", True):
        domains = [replace(domain, request={}) for domain in domains]
    if "after" not in question:
        return {"domains": [asdict(domain) for domain in domains]}
    page: list[dict[str, Any]] = []
    size_bytes = 0
    for domain in sorted(domains, key=lambda domain: domain.uuid):
        if domain.uuid <= question["after"]:
            continue
        if size_bytes >= PAGE_BYTES:
            return {"domains": page, "has_more": True}
        page.append(asdict(domain))
        size_bytes += len(json.dumps(page[-1]))
    return {"domains": page}
