"""The help of instance flags marks the features that the service refuses."""

from __future__ import annotations

from typing import Any, Final, get_args, get_type_hints

import pytest

from fleet.cli.commands.placement import InstanceOptions
from fleet.cli.outcome import Misused
from fleet.cli.request_file import read_json_option
from fleet.model.errors import NotSupported
from fleet.model.request import InstanceRequest
from fleet.services.scheduling.supported import refuse_unsupported

ASKED: Final[dict[str, dict[str, Any]]] = {
    "image": {"image": "i"},
    "node": {"placement": {"node": "n"}},
    "label": {"placement": {"labels": {"a": "b"}}},
    "tag": {"tags": {"a": ""}},
    "region": {"region": "r"},
    "arch": {"arch": "amd64"},
    "gpus": {"gpus": 1},
    "gpu_kind": {"gpu_kind": "k"},
    "gpu_profile": {"gpus": 1, "gpu_profile": "1g.10gb"},
    "affinity": {"affinity": {"prefer_with_tag": ["a"]}},
    "rules": {"placement_rules": [{"resource": "metal_server", "operator": "has", "tags": {"a": "b"}}]},
    "sleep_after": {"sleep_after_idle_seconds": 60},
    "wait_for_capacity": {"wait_for_capacity_seconds": 60},
}


def is_refused(more: dict[str, Any]) -> bool:
    try:
        refuse_unsupported(InstanceRequest.model_validate({"cpus": 1, "memory_mb": 1, **more}))
    except NotSupported:
        return True
    return False


@pytest.mark.parametrize("flag", ASKED)
def test_help_marks_unsupported_flags(flag: str) -> None:
    hints = get_type_hints(InstanceOptions, include_extras=True)
    option = next(item for item in get_args(hints[flag]) if hasattr(item, "help"))

    assert option.help.endswith("(not supported yet)") == is_refused(ASKED[flag])


@pytest.mark.parametrize("text", ['[{"tags": {"a": "b"}, "tags": {"c": "d"}}]', "[" * 100_000, '{"a": NaN}', "{"])
def test_invalid_rules_are_usage_error(text: str) -> None:
    with pytest.raises(Misused, match="--rules: it is not JSON"):
        read_json_option(text, "--rules")
