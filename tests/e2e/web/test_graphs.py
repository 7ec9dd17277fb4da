"""The graphs and the checks of the overview, in Chromium at 390 px. A script stands in for a node's history."""

import json
from collections.abc import Iterator

import pytest

from tests.e2e.web.steps import in_module
from tests.support.api.served import As, Names, Served
from tests.support.programs.browser import Page, open_page

pytestmark = pytest.mark.system
MIB = 1024**2
ANSWER_FOR_THE_NODE = """(points) => {
    const real = (window.realFetch ??= fetch);
    const minute = Math.floor(Date.now() / 60000);
    const dated = points.map(({ age, ...figures }) => ({ ...figures, at: new Date(60000 * (minute - age)) }));
    const history = { minutes: dated, ten_minutes: dated.slice(-1), sample_age_seconds: 100000 };
    window.fetch = async (path, options) => (path.endsWith("/load") ? Response.json(history) : real(path, options));
}"""
UNKNOWN = dict.fromkeys(("cpu_use", "cpu_wait", "memory_mb")) | {
    f"{name}_bytes_per_second": None for name in ("disk_read", "disk_write", "network_in", "network_out")
}


@pytest.fixture(scope="module")
def page(served: Served, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Page]:
    with open_page(served.url, tmp_path_factory.mktemp("browser")) as opened:
        opened.sign_in("system", served.admin_key)
        yield opened


def test_ticks_are_round_and_reach_the_largest_value(page: Page) -> None:
    assert in_module(page, "lib/axes.js", "[0.3, 1, 1.02, 20, 512].map(module.valueTicks)") == [
        [0, 0.1, 0.2, 0.3],
        [0, 0.25, 0.5, 0.75, 1],
        [0, 0.5, 1, 1.5],
        [0, 5, 10, 15, 20],
        [0, 200, 400, 600],
    ]


def test_history_is_read_again_when_the_next_sample_is_in(page: Page) -> None:
    assert in_module(page, "ui/history.js", "[3, 40, 62, 500, null].map(module.secondsUntilNews)") == [
        60,
        23,
        5,
        60,
        60,
    ]


def test_graphs_leave_gaps_and_give_the_values_of_a_chosen_point(
    served: Served, admin: As, page: Page, new_name: Names
) -> None:
    served.node(new_name("node"))
    uuid = admin.post("/instances", {"name": new_name("web"), "cpus": 1, "memory_mb": 64}).json()["uuid"]
    page.visit(f"instances/{uuid}?tab=load")
    page.sees("(sf-worker) does not run")
    points = [
        {"age": 9, "cpu_use": 0.25},
        {"age": 8, "cpu_use": 0.5},
        {"age": 7},
        {"age": 6, "cpu_use": 0.5},
        {"age": 2, "cpu_use": 1, "disk_read_bytes_per_second": 3 * MIB},
    ]
    page.run(f"({ANSWER_FOR_THE_NODE})({json.dumps([UNKNOWN | point for point in points])})")
    page.visit("images")
    page.visit(f"instances/{uuid}?tab=load")

    page.sees("Read 3\u00a0MiB/s")
    assert page.run("$('.plot .line-0').getAttribute('d').replace(/[\\d. ]/g, '')") == "MLMM"
    assert [text.split() for text in page.texts(".value-axis")] == [["1", "0.75", "0.5", "0.25", "0"], list("3210")]
    assert len(page.texts(".unmeasured")) == 2
    assert page.fits()

    page.tab_to("", "[role=slider]")
    page.send("Input.dispatchKeyEvent", type="keyDown", key="Home")
    assert page.texts(".legend small") == ["In use 0.25", "Size 1", "Read unknown"]
    assert page.run("document.activeElement.ariaValueText").endswith("In use 0.25")

    page.activate("Last day")
    page.wait_for("$('.plot').ariaValueMax === '0'")
    assert all(label.endswith(":00") for label in page.texts(".time-axis small"))
    assert page.run("location.hash").endswith("?tab=load&period=day")


def test_overview_says_whether_a_host_may_die(page: Page) -> None:
    page.visit("")
    page.activate("No. The loss of a host could need a person.")

    subjects = ["Database", "Redis", "API", "Reconciler", "Storage", "Fencing", "Room"]
    subjects += ["Backups", "Guest backups"]
    assert page.texts(".status-checks strong") == subjects
    assert "systemctl restart sf-backup" in page.texts(".status-checks code")
    assert page.fits()
