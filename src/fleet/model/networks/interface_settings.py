"""What fleet itself stores about an interface. `fixed_addresses` keeps only what the request has named."""

from typing import Annotated, Final

from pydantic import AfterValidator, BeforeValidator, Field, ValidationInfo, field_validator

from fleet.model.body_problems import StrictModel
from fleet.model.networks.fixed_addresses import FixedAddresses, HostAddress

FLOATING_MAX: Final = 16
SLOT_MAX: Final = 255

Floating = Annotated[
    list[HostAddress], Field(max_length=FLOATING_MAX), AfterValidator(lambda addresses: sorted(set(addresses)))
]


class GivenAddresses(FixedAddresses):
    """What a cluster network has given an interface."""

    @field_validator("gateways")
    @classmethod
    def _check_gateways(cls, texts: list[str], info: ValidationInfo) -> list[str]:
        """A gateway can belong to a named address, which is not listed here."""
        return texts


class InterfaceSettings(StrictModel):
    # The MAC address and the name `ethN` follow from it. None: the position in `networks`.
    slot: int | None = Field(default=None, ge=0, le=SLOT_MAX)
    # The declared type names the schema, and so a type of generated clients.
    automatic: Annotated[FixedAddresses, BeforeValidator(GivenAddresses.model_validate)] = Field(
        default_factory=GivenAddresses
    )
    inherits: bool = False  # `automatic` has the gateway and the DNS servers for a named address too
    filtered: bool = False
    floating: Floating = Field(default_factory=list)  # the filter lets these pass too
