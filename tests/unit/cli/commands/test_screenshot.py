"""What `fleet instance keys` and `screenshot` make of their input."""

import io
from unittest.mock import Mock

import pytest

from fleet.cli import app
from fleet.client.instances import Instances


@pytest.fixture
def send_keys(monkeypatch):
    monkeypatch.setenv("FLEET_KEY", "unused")
    monkeypatch.setattr(Instances, "screenshot", Mock(return_value=b"picture"))
    monkeypatch.setattr(Instances, "send_keys", Mock())
    return Instances.send_keys


def fleet(*words):
    return app.run(["--as", "shop", "instance", *words])


def test_text_from_the_standard_input_is_sent_and_not_printed(send_keys, monkeypatch, capsys):
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(b"hunter2\n")))

    assert fleet("keys", "web", "--text", "-", "f2") == 0

    send_keys.assert_called_once_with("web", "f2", text="hunter2\n", interval_ms=40)
    assert "hunter2" not in "".join(capsys.readouterr())


@pytest.mark.parametrize(
    ("words", "problem"),
    [
        (["keys", "web"], "nothing to type"),
        (["keys", "web", "--text", "a", "--text", "b"], "more than once"),
        (["keys", "web", "--text", "-"], "more than 1000 characters"),
        (["screenshot", "web", "/"], "is a folder"),
        (["screenshot", "web", "/dev/null/web.png"], "cannot be written"),
    ],
)
def test_bad_input_is_refused(send_keys, monkeypatch, capsys, words, problem):
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(b"y\n" * 5000)))

    assert fleet(*words) != 0

    assert problem in capsys.readouterr().err
    send_keys.assert_not_called()
