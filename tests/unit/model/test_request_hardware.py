"""What a request cannot combine with dedicated cores or huge pages."""

import pytest

from fleet.model.errors import InvalidRequest
from fleet.model.request import parse_placement_request


@pytest.mark.parametrize(
    ("body", "cause"),
    [
        ({"huge_pages_mb": 1024}, "multiple of 1024 MiB, such as 2048 MiB"),
        ({"huge_pages_mb": 4}, "must be 2"),
        ({"huge_pages_mb": 2, "max_memory_mb": 4096}, "cannot be combined with max_memory_mb"),
        ({"dedicated": True, "max_cpus": 4}, "cannot be combined with max_cpus"),
        ({"dedicated": True, "external": True}, "cannot be combined with dedicated"),
    ],
)
def test_refusal_names_the_cause(body, cause):
    with pytest.raises(InvalidRequest, match=cause):
        parse_placement_request({"cpus": 2, "memory_mb": 1500, **body})
