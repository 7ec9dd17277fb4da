"""Benchmark results and their targets."""

from __future__ import annotations

from dataclasses import asdict, dataclass, field
from typing import Any

from rich.console import Console
from rich.table import Table


@dataclass(slots=True, kw_only=True)
class Figure:
    """One table row. `at_least`, `at_most` and `below` are targets; a row without one is informational."""

    name: str
    value: float
    unit: str
    at_least: float | None = None
    at_most: float | None = None
    below: float | None = None
    detail: str = ""
    rounds: list[float] = field(default_factory=list)
    others_percent: float | None = None  # CPU share of unrelated processes during the measurement

    @property
    def met(self) -> bool | None:
        """Whether the target is met; None without a target."""
        if self.at_least is not None:
            return self.value >= self.at_least
        if self.at_most is not None:
            return self.value <= self.at_most
        return None if self.below is None else self.value < self.below

    @property
    def bar(self) -> str:
        """The target as text."""
        if self.at_least is not None:
            return f"at least {self.at_least:g}"
        if self.at_most is not None:
            return f"at most {self.at_most:.3g}"
        return "" if self.below is None else f"below {self.below:g}"

    @property
    def shown(self) -> str:
        return f"{self.value:.3f}" if 0 < self.value < 1 else f"{self.value:,.2f}"

    def as_json(self) -> dict[str, Any]:
        return {**asdict(self), "met": self.met}


def show(figures: list[Figure], console: Console) -> None:
    """Format the results as a table."""
    table = Table(title="Benchmarks", title_justify="left")
    for name in ("figure", "value", "bar", "", "others", "detail"):
        table.add_column(name, justify="right" if name in {"value", "others"} else "left")
    for figure in figures:
        verdict = {True: "[green]met[/]", False: "[red]NOT MET[/]", None: ""}[figure.met]
        others = "" if figure.others_percent is None else f"{figure.others_percent:.0f} %"
        table.add_row(figure.name, f"{figure.shown} {figure.unit}", figure.bar, verdict, others, figure.detail)
    console.print(table)
