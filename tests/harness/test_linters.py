"""The linters of `./dev check`. Tests that run a linter have the mark `system`, so `./dev test` needs no Node.js."""

from pathlib import Path

import pytest

from tests.provision import Missing, cannot_run
from tests.tidy.linters import LINTERS, SKIPPED, lint


@pytest.mark.system
@pytest.mark.parametrize(
    ("linter_name", "file_name", "good", "bad", "finding"),
    [
        ("eslint", "new.js", "export const page = document.body;\n", "export const page = documnet;\n", "no-undef"),
        ("shellcheck", "new.sh", '#!/bin/sh\nls "$1"\n', "#!/bin/sh\nls $1\n", "SC2086"),
    ],
    ids=["eslint", "shellcheck"],
)
def test_finding_fails_the_check(*, linter_name, file_name, good, bad, finding, tmp_path, capfd):
    linter = LINTERS[linter_name]
    program = linter.get()
    if isinstance(program, Missing):
        cannot_run(str(program))
    script = tmp_path / file_name

    script.write_text(good)
    assert lint(linter, tmp_path, [Path(file_name)]) == 0

    script.write_text(bad)
    assert lint(linter, tmp_path, [Path(file_name)]) == 1
    assert finding in capfd.readouterr().out

    assert lint(linter, tmp_path, []) == 0


@pytest.mark.parametrize(("variable", "exit_code"), [("", SKIPPED), ("true", 1)])
def test_missing_linter_names_the_remedy_and_fails_only_in_ci(variable, exit_code, tmp_path, monkeypatch, capsys):
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setenv("CI", variable)

    assert lint(LINTERS["eslint"], tmp_path, []) == exit_code
    assert "no node on PATH; install Node.js" in capsys.readouterr().out
