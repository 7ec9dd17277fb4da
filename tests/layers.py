"""Before pytest's last line: the time of each layer, and what did not run. A layer is the first folder under tests/."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Generator
from pathlib import PurePosixPath

import pytest

OUTCOMES = ("passed", "failed", "skipped")
FILES_SHOWN = 15
OTHER_COMMANDS = (
    "Not part of this command: crashes, playbooks, the browser and most real guests (./dev test --system), "
    "their further variants (./dev test --extended), KVM (./dev test --lab), and long runs (./dev soak)."
)


def layer_of(nodeid: str) -> str:
    """``tests/ledger/test_x.py::test_y`` belongs to the layer ``ledger``."""
    parts = PurePosixPath(nodeid.partition("::")[0]).parts
    inside = parts[1:] if parts and parts[0] == "tests" else parts
    return inside[0] if len(inside) > 1 else "(top)"


class LayerTimes:
    """Adds up what pytest reports: seconds of every phase, outcomes of every test."""

    def __init__(self) -> None:
        self.seconds: defaultdict[str, float] = defaultdict(float)
        self.file_seconds: Counter[str] = Counter()
        self.outcomes: defaultdict[str, Counter[str]] = defaultdict(Counter)
        self.summaries: list[str] = []  # from `record_property("summary", …)`

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        layer = layer_of(report.nodeid)
        self.seconds[layer] += report.duration
        self.file_seconds[report.nodeid.partition("::")[0]] += report.duration
        if report.when == "call":
            self.summaries += [str(value) for name, value in report.user_properties if name == "summary"]
        # Setup and teardown count only when they fail or skip.
        if report.when == "call" or report.outcome != "passed":
            self.outcomes[layer][report.outcome] += 1

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        if not self.seconds:
            return
        if self.summaries:
            terminalreporter.section("summaries")
            terminalreporter.write_line("\n".join(self.summaries))
        if len(self.file_seconds) > 1:
            terminalreporter.section("slowest files")
            for path, seconds in self.file_seconds.most_common(FILES_SHOWN):
                terminalreporter.write_line(f"{seconds:7.1f} s  {path}")
        terminalreporter.section("time per layer")
        terminalreporter.write_line(f"{'layer':<14}{'seconds':>9}" + "".join(f"{word:>9}" for word in OUTCOMES))
        for layer in sorted(self.seconds, key=lambda name: -self.seconds[name]):
            counts = "".join(f"{self.outcomes[layer][word]:>9}" for word in OUTCOMES)
            terminalreporter.write_line(f"{layer:<14}{self.seconds[layer]:>9.1f}{counts}")


class NotRun:
    """Names each layer with skipped tests, so that a green run is not taken for a complete one."""

    def __init__(self, *, is_default_run: bool) -> None:
        self.is_default_run = is_default_run

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> Generator[None]:
        yield  # pytest's own lists come first
        stats = terminalreporter.stats
        reasons: defaultdict[str, Counter[str]] = defaultdict(Counter)
        for report in stats.get("skipped", ()):
            _file, _line, reason = report.longrepr
            reasons[layer_of(report.nodeid)][reason.removeprefix("Skipped: ")] += 1
        if not reasons and not self.is_default_run:
            return
        totals = Counter(layer_of(report.nodeid) for outcome in OUTCOMES for report in stats.get(outcome, ()))
        terminalreporter.section("what did not run", yellow=bool(reasons))
        for layer, counts in sorted(reasons.items()):
            terminalreporter.write_line(f"{layer}: {counts.total()} of {totals[layer]} tests could not run", bold=True)
            for reason, count in counts.most_common():
                terminalreporter.write_line(f"{count:>7}  {reason}")
        if self.is_default_run:
            terminalreporter.write_line(OTHER_COMMANDS)
