"""is_hypervisor: keep nodes that run instances. Network and database nodes publish samples too."""

from fleet.placement.stage import DropReason, Example, Filter

UNKNOWN_FIGURE = DropReason("unknown_is_hypervisor", "the sample does not say whether the node is a hypervisor")
NOT_A_HYPERVISOR = DropReason("not_a_hypervisor", "the node runs no instances")

STAGE = Filter(
    order=4,
    reasons=(UNKNOWN_FIGURE, NOT_A_HYPERVISOR),
    drops=lambda query, frame: [
        (UNKNOWN_FIGURE, frame.sample.unknown("is_hypervisor")),
        (NOT_A_HYPERVISOR, frame.sample.column("is_hypervisor") == 0),
    ],
    figures=lambda query, frame, at: {"is_hypervisor": frame.sample.shown("is_hypervisor", at)},
    refusal="no_schedulable_nodes",
    examples=(
        Example("a hypervisor"),
        Example("a network node", NOT_A_HYPERVISOR, node={"is_hypervisor": False}),
        Example("a sample without the field", UNKNOWN_FIGURE, node={"is_hypervisor": None}),
    ),
)
