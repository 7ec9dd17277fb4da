"""Which tests a command runs, by their marks."""

from dataclasses import dataclass


@dataclass(frozen=True, kw_only=True)
class Selection:
    system: bool = False
    quick: bool = False
    soak: bool = False

    def runs(self, marks: set[str], *, named: bool = False) -> bool:
        """`named`: the command line names the test or its file, and not only a folder."""
        if "soak" in marks and not self.soak:
            return False
        if self.quick and marks & {"slow", "system"}:
            return False
        if named:
            return True
        if self.system:
            return "system" in marks
        return self.soak or "system" not in marks
