"""What a back-test is asked to compare."""

from typing import Annotated, Final

from pydantic import Field

from fleet.model.body_problems import StrictModel
from fleet.model.capacity.resources import AMOUNT_MAX
from fleet.model.request import CPUS_MAX, Amount, GpuKind, Name, Text

HISTORY_SECONDS_MAX: Final = 100 * 366 * 86_400
REQUESTS_MAX: Final = 100_000
ADDED_NODES_MAX: Final = 10_000


class AddedNodes(StrictModel):
    count: int = Field(ge=1, le=ADDED_NODES_MAX)
    cpus: int = Field(ge=1, le=CPUS_MAX, description="Threads")
    memory_mb: int = Field(ge=1, le=AMOUNT_MAX)
    disk_gb: Amount = 0
    gpus: int = Field(0, ge=0, le=64)
    gpu_kind: GpuKind = ""

    def __str__(self) -> str:
        gpus = f"+{self.gpus}:{self.gpu_kind}".removesuffix(":") if self.gpus else ""
        return f"{self.count}:{self.cpus}x{self.memory_mb}x{self.disk_gb}{gpus}"


class BacktestRequest(StrictModel):
    """`settings`, `without_nodes` and `add_nodes` form one change. Each strategy is tried together with that change."""

    history_seconds: int = Field(ge=1, le=HISTORY_SECONDS_MAX, description="How far the window reaches back")
    strategies: list[Text] = Field(default_factory=list, max_length=32, description="Names, or only `all`")
    settings: Annotated[dict[Text, Text | int | float | bool], Field(max_length=64)] = Field(default_factory=dict)
    without_nodes: list[Name] = Field(default_factory=list, max_length=10_000)
    add_nodes: list[AddedNodes] = Field(default_factory=list, max_length=16)
    limit: int = Field(REQUESTS_MAX, ge=1, le=REQUESTS_MAX, description="Use only the newest requests")
    seed: int = Field(0, ge=0, le=2**31, description="0 breaks ties as the real decisions did")
