"""What fleet itself stores about an interface. `fixed_addresses` keeps only what the request has named."""

from typing import Annotated, Final

from pydantic import AfterValidator, Field

from fleet.model.body_problems import StrictModel
from fleet.model.fixed_addresses import FixedAddresses, HostAddress

FLOATING_MAX: Final = 16
SLOT_MAX: Final = 255

Floating = Annotated[
    list[HostAddress], Field(max_length=FLOATING_MAX), AfterValidator(lambda addresses: sorted(set(addresses)))
]


class InterfaceSettings(StrictModel):
    # The MAC address and the name `ethN` follow from it. None: the position in `networks`.
    slot: int | None = Field(default=None, ge=0, le=SLOT_MAX)
    automatic: FixedAddresses = Field(default_factory=FixedAddresses)  # what its cluster network has given it
    filtered: bool = False
    floating: Floating = Field(default_factory=list)  # the filter lets these pass too
