"""Instance flags that take JSON."""

from __future__ import annotations

import pytest

from fleet.cli.outcome import Misused
from fleet.cli.request_file import read_json_option


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ('[{"tags": {"a": "b"}, "tags": {"c": "d"}}]', "is not one YAML document: the key 'tags' appears"),
        pytest.param("[\n" * 100_000, "is nested too deeply", id="nested"),
        ('{"a": .nan}', "holds a value that cannot be read: nan"),
        ("{", "is not one YAML document: .*line 1, column 2"),
    ],
)
@pytest.mark.usefixtures("paused_collector")
def test_invalid_rules_are_usage_error(text: str, reason: str) -> None:
    with pytest.raises(Misused, match=f"--rules: it {reason}"):
        read_json_option(text, "--rules")
