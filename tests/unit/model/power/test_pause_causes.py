import re
from importlib.resources import files

from fleet.model.domains.domain import PauseReason
from fleet.model.power.pause_causes import PAUSE_CAUSES


def test_each_cause_belongs_to_a_reason():
    assert PAUSE_CAUSES.keys() <= set(PauseReason)


def test_web_console_has_the_same_words():
    script = (files("fleet") / "web/sentences/pause-causes.js").read_text()
    assert dict(re.findall(r'^  (\w+): "(.+)",$', script, re.MULTILINE)) == PAUSE_CAUSES
