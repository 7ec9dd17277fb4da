"""What the walk of a stored decision says about a node. The values are in the ledger and in the API: keep them."""

from enum import StrEnum


class WalkOutcome(StrEnum):
    # One node was tried.
    ADMITTED = "admitted"
    ALREADY_PLACED = "alreadyplaced"
    REFUSED = "refused"
    BUSY = "busy"
    RULE_BROKEN = "rulebroken"
    # Several nodes were left out, or left for last.
    NO_WORKER = "no_worker"
    SIMULATED = "simulated"
    FAILING = "failing"
    OVER_TARGET = "skipped"
    PRESSED = "pressed"
    TAKEN = "taken"  # by earlier creates of its batch
