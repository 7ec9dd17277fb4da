"""How a run of the simulation fails."""


class Violation(BaseException):
    """An invariant is broken. It is no `Exception`, so that no handler in the code under test swallows it."""

    def __init__(self, rule: str, detail: str) -> None:
        super().__init__(f"{rule}: {detail}")
        self.rule = rule
