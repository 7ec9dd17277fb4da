"""Answers the questions of `services/leftovers/questions.py`."""

from dataclasses import asdict

from fleet.hypervisor.contract import Hypervisor
from fleet.model.disks import Disk
from fleet.model.domains.driver_errors import StorageOffline
from fleet.queue.questions import Message


def answer(driver: Hypervisor, question: Message) -> Message:
    try:
        match question:
            case {"leftovers": "list", "pool": pool, "start": start}:
                return {"page": asdict(driver.pool_entries(pool, start))}
            case {"leftovers": "measure", "pool": pool, "name": name}:
                entry = driver.measure_entry(pool, name)
                return {"entry": None if entry is None else asdict(entry)}
            case {"leftovers": "user", "pool": pool, "name": name}:
                return {"user": driver.entry_user(pool, name)}
            case {"leftovers": "purge", "pool": pool, "name": name, "stamp": stamp, "id": leftover_id}:
                return {"finished": driver.purge_entry(pool, name, stamp, leftover_id)}
            case {"leftovers": "set_aside", "uuid": uuid, "disk": disk, "suffix": suffix}:
                return {"path": driver.set_aside_dropped(uuid, Disk(**disk), suffix)}
    except StorageOffline as offline:
        return {"error": str(offline)}
    return {"error": "the question is malformed"}
