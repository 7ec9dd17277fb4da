"""The faults and delays that a simulated hypervisor can be given."""

import random
from typing import Annotated, Literal, Self

from pydantic import BaseModel, Field, StrictBool, ValidationError

from fleet.model.config.config_value import ConfigError, ConfigProblem
from fleet.model.domains.driver_errors import Fault

Call = Literal[
    "domains",
    "create",
    "copy_disk",
    "save",
    "start",
    "assign",
    "stop",
    "delete",
    "receive",
    "migrate",
    "resize",
    "copy_out",
    "install_disk",
    "add_disk",
    "grow_disk",
    "release_disk",
    "delete_disk",
    "move_disk",
    "rescue",
    "remove_rescue",
    "change_disc",
]
Wait = Literal[
    "fetch_image", "shutdown"
]  # these can only be delayed; `shutdown` is the guest's part of a stop or reboot


class CallFailure(BaseModel, extra="forbid"):
    fault: Fault = Fault.UNREACHABLE
    effect: Literal["none", "done"] = "none"  # done: the call takes effect, and only its answer is lost
    transient: StrictBool | None = None


class RandomFailure(CallFailure):
    probability: float = Field(ge=0, le=1, strict=True)


class ScriptedFailure(CallFailure):
    call: Call
    nth: int = Field(ge=1, strict=True)  # counted per node, across processes and restarts


class FaultPlan(BaseModel, extra="forbid"):
    delays: dict[Literal[Call, Wait], Annotated[float, Field(ge=0, le=3600, strict=True)]] = {}  # seconds
    failures: dict[Call, RandomFailure] = {}
    script: list[ScriptedFailure] = []

    @classmethod
    def parse(cls, content: object, *, where: str = "") -> Self:
        try:
            return cls.model_validate(content)
        except ValidationError as error:
            problems = []
            for one in error.errors():
                path = "".join(f"[{part}]" if isinstance(part, int) else f".{part}" for part in one["loc"])
                key = path[1:].removesuffix(".[key]") or "faults"
                problems.append(ConfigProblem(key=key, where=where, reason=one["msg"]))
            raise ConfigError(problems) from None

    def may_fail(self, call: Call) -> bool:
        return call in self.failures or any(one.call == call for one in self.script)

    def failure(self, node: str, call: Call, nth: int) -> CallFailure | None:
        if scripted := [one for one in self.script if (one.call, one.nth) == (call, nth)]:
            return scripted[-1]
        # Seeding with the stored count makes runs repeatable, and gives forked processes different draws.
        draw = random.Random(f"{node}:{call}:{nth}").random()
        failure = self.failures.get(call)
        return failure if failure and draw < failure.probability else None
