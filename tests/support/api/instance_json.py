"""An instance as the API shows it, for tests of the command line without an API."""

from dataclasses import asdict
from typing import Any

from fleet.client import Instance
from fleet.model.virtual_hardware import VirtualHardware


def shown_instance(**fields: Any) -> dict[str, Any]:
    """The fields that are not given are empty, or have their defaults."""
    empty = {name: value for name, value in asdict(Instance.of({})).items() if name != "raw"}
    return empty | {"origin": "created", "virtual_hardware": VirtualHardware().model_dump(mode="json")} | fields
