"""Each Python script of the manual ends with fleet's message and a remedy, and leaves no exception to Python."""

import re
import textwrap

import pytest

from tests.support.api.scripted_api import dead_host
from tests.tidy.tree import ROOT

PAGES = {page.name: page.read_text() for page in sorted([ROOT / "README.md", *ROOT.glob("docs/*/*.md")])}
SCRIPTS = {
    f"{name}-{number}": textwrap.dedent(code)
    for name, text in PAGES.items()
    for number, code in enumerate(re.findall(r"(?s)```python\n(.*?)```", text), start=1)
    if "client" in code
}
REMEDY = {"text": "Ask for less", "by": "caller"}


@pytest.fixture(params=SCRIPTS)
def failed_script(request, monkeypatch, tmp_path, capsys):
    """Run a script that must fail, and return what it prints."""
    (tmp_path / ".ssh").mkdir()
    (tmp_path / ".ssh/id_ed25519.pub").touch()
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("FLEET_KEY", "key")
    monkeypatch.setattr("fleet.client.session.LOST_PAUSE_SECONDS", 0)

    def run(url):
        monkeypatch.setenv("FLEET_URL", url)
        with pytest.raises(SystemExit) as ended:
            exec(SCRIPTS[request.param], {})
        return capsys.readouterr().out + ended.value.code

    return run


def test_refusal(failed_script, api):
    api.answers.append((507, {"code": "out_of_capacity", "detail": "no room", "remedies": [REMEDY]}, {}))

    printed = failed_script(api.url)

    assert "no room" in printed
    assert "Ask for less" in printed


def test_wrong_key(failed_script, api):
    api.logins.append((401, {"code": "unauthenticated", "detail": "wrong key"}, {}))

    printed = failed_script(api.url)

    assert "wrong key" in printed
    assert "check the namespace (FLEET_NAMESPACE) and the key" in printed


def test_unreachable_api(failed_script):
    with dead_host() as url:
        printed = failed_script(url)

    assert f"{url} does not answer" in printed
    assert "is the service running" in printed


def test_api_that_is_down_behind_a_proxy(failed_script, api):
    api.logins = 3 * [(502, "Bad Gateway", {})]

    printed = failed_script(api.url)

    assert "it answered 502" in printed
    assert "is the service running" in printed


def test_no_page_uses_the_client_in_a_shell_line():
    """Such a line cannot catch an error."""
    assert [name for name, text in PAGES.items() if re.search(r"python3? -c .*fleet\.client", text)] == []
