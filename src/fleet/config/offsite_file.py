"""The file with the off-site repository: restic's own variables, and fleet's, which begin with `OFFSITE_`."""

from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from fleet.config.shell_file import read_shell_file
from fleet.model.config.config_value import ConfigError, ConfigProblem

REQUIRED: Final = ("RESTIC_REPOSITORY", "RESTIC_PASSWORD")
KEPT_DEFAULTS: Final = {"daily": 7, "weekly": 4, "monthly": 6}


@dataclass(frozen=True, slots=True)
class OffsiteFile:
    variables: Mapping[str, str]
    kept: Mapping[str, int]  # the number of sets, by period


def read_offsite_file(path: Path) -> OffsiteFile:
    try:
        entries, problems = read_shell_file(path)
    except OSError as error:
        reason = f"cannot be read: {error.strerror}; set sf_offsite_repository, and run this as root on a control host"
        raise ConfigError([ConfigProblem("file", reason, str(path))]) from None
    variables = {name: value for name, value, _ in entries}
    problems += [ConfigProblem(name, "is not set", str(path)) for name in REQUIRED if not variables.get(name)]
    kept = {}
    for period, default in KEPT_DEFAULTS.items():
        name = f"OFFSITE_KEEP_{period.upper()}"
        text = variables.get(name, str(default))
        if text.isascii() and text.isdigit():
            kept[period] = int(text)
        else:
            problems.append(ConfigProblem(name, f"{text!r} is not a whole number", str(path)))
    if problems:
        raise ConfigError(problems)
    return OffsiteFile(variables, kept)
