"""Progress of a long command: bars on a terminal, otherwise occasional lines."""

import itertools
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass

from rich.console import Console
from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeElapsedColumn

from fleet.cli.printing.output import echo, printable


@dataclass(frozen=True)
class Steps:
    progress: Progress
    lines: bool

    def count(self, label: str, total: int) -> Callable[[], None]:
        """Add a bar. Any thread may call the result, once per finished item. A line follows each tenth."""
        bar = self.progress.add_task(printable(label), total=total)
        counter = itertools.count(1)

        def advance() -> None:
            done = next(counter)
            self.progress.advance(bar)
            if self.lines and done * 10 // max(1, total) != (done - 1) * 10 // max(1, total):
                echo(self.progress.console, f"  {label}: {done} of {total}")

        return advance

    def reach(self, label: str, total: int) -> Callable[[int], None]:
        """Add a bar. Call the result with the amount that is done. A line follows each tenth."""
        bar = self.progress.add_task(printable(label), total=total)
        printed_tenths = 0

        def update(done: int) -> None:
            nonlocal printed_tenths
            self.progress.update(bar, completed=done)
            tenths = done * 10 // max(1, total)
            if self.lines and tenths > printed_tenths:
                printed_tenths = tenths
                echo(self.progress.console, f"  {label}: {done} of {total}")

        return update

    def left(self, label: str) -> Callable[[int], None]:
        """Add a bar. Call the result with the number of remaining items. A line follows each halving."""
        bar = self.progress.add_task(label, total=1)
        total = 1
        printed = float("inf")

        def update(remaining: int) -> None:
            nonlocal total, printed
            total = max(total, remaining)
            self.progress.update(bar, total=total, completed=total - remaining)
            if self.lines and remaining <= printed / 2:
                printed = remaining
                echo(self.progress.console, f"  {label}: {remaining} left")

        return update


@contextmanager
def steps(console: Console, *, lines: bool = True) -> Iterator[Steps]:
    label = TextColumn("{task.description:<26}", markup=False)
    progress = Progress(label, BarColumn(), MofNCompleteColumn(), TimeElapsedColumn(), console=console)
    with progress if console.is_terminal else nullcontext():
        yield Steps(progress, lines and not console.is_terminal)
