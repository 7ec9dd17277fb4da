"""What identifies a node's machine to a person. No decision reads it.

Simulated nodes send none.
"""

from collections.abc import Mapping
from dataclasses import asdict, dataclass
from typing import Any, Final, Self

from fleet.model.nodes.figures import whole_or_none

METRIC_PREFIX: Final = "host_"


@dataclass(frozen=True, slots=True, kw_only=True)
class HostDescription:
    address: str | None
    processor: str | None
    kernel: str | None
    uptime_seconds: int | None

    @classmethod
    def of(cls, metrics: Mapping[str, Any]) -> Self:
        def text(name: str) -> str | None:
            value = metrics.get(METRIC_PREFIX + name)
            return value if value and isinstance(value, str) else None

        return cls(
            address=text("address"),
            processor=text("processor"),
            kernel=text("kernel"),
            uptime_seconds=whole_or_none(metrics.get(f"{METRIC_PREFIX}uptime_seconds")),
        )

    def as_metrics(self) -> dict[str, str | int]:
        return {METRIC_PREFIX + name: value for name, value in asdict(self).items() if value is not None}
