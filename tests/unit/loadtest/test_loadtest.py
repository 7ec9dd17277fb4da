"""The driver, the report and the signal handling that the load tools share."""

import json
import signal

import pytest

from fleet.cli.app import run
from fleet.cli.printing.output import console
from fleet.loadtest.live import in_real_time
from fleet.loadtest.report import Report
from fleet.simulation.driver import LoadDriver, RefusedTask
from fleet.simulation.scenario import Arrival, InstanceShape
from fleet.simulation.tally import Tally
from fleet.trial.processes import interrupt_on_signals


@pytest.mark.parametrize(("will_wait", "transient", "refused"), [(False, True, 1), (True, False, 1), (True, True, 0)])
def test_driver_counts_only_final_refusals(will_wait, transient, refused):
    class Full:
        def create(self, task, gpu_kind, turn):
            yield 1
            return RefusedTask("out_of_capacity", "gpu", transient, detail=(gpu_kind, turn))

    tally, task = Tally(), Arrival(0, 0, InstanceShape("", 1, 1, 1, 1, ("T4", "T4", "P100")))
    driver = LoadDriver(Full(), tally)

    outcome = in_real_time(driver.create(task, will_wait=will_wait))
    in_real_time(driver.delete(task))

    assert (outcome.detail, tally.refusals.total(), tally.counts["departed"]) == (("P100", 1), refused, 0)


@pytest.mark.parametrize(("shown", "last"), [(5, "lost: and 2 more"), (None, "lost: 6")])
def test_report_accounts_for_every_fault(capsys, shown, last):
    Report({"lost": 7}, "summary", {"lost": list(range(7))}, shown).show(console(error=True), as_json=True)

    out, err = capsys.readouterr()
    assert (json.loads(out), err.splitlines()[-2:]) == ({"lost": 7}, [last, "summary"])


def test_failed_plot_does_not_lose_the_json_report(tmp_path, capsys, monkeypatch):
    monkeypatch.setattr("fleet.loadtest.plots.draw_simulation", lambda *_: tmp_path.write_text(""))
    flags = ["--nodes=1", "--seeds=1", "--duration=1", "--strategies=load-aware", f"--plot={tmp_path}", "--json"]

    assert run(["simulate", *flags]) != 0
    assert '"good": true' in capsys.readouterr().out


@pytest.mark.parametrize(("handler", "expected"), [(signal.SIG_IGN, []), (signal.SIG_DFL, [signal.SIGHUP])])
def test_hangup_stops_a_command_except_under_nohup(handler, expected):
    previous = signal.signal(signal.SIGHUP, handler)
    try:
        with interrupt_on_signals(deferred=True) as received:
            signal.raise_signal(signal.SIGHUP)
    finally:
        signal.signal(signal.SIGHUP, previous)

    assert received == expected
