"""Settings of one process: `FLEET_<KEY>` in the environment overrides the file, which overrides the default."""

import platform
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NamedTuple

from fleet.config.keys import KEYS
from fleet.config.shell_file import read_shell_file
from fleet.model.base.arch import effective_arch
from fleet.model.config.cluster_config import canonical_name
from fleet.model.config.config_value import ConfigError, ConfigProblem, Scope, format_value
from fleet.model.config.machine_config import MACHINE_KEYS, ApiKeys, ControlKeys, NodeKeys, ProcessKeys
from fleet.model.spelling import suggestion
from fleet.model.storage.pool_setting import RbdLocation, overlap_with_default

DEFAULT_PATH = Path("/etc/sf/config")
NOT_SET = "(not set)"


class SettingReport(NamedTuple):
    key: str
    value: str
    origin: str
    scope: Scope
    meaning: str


@dataclass(frozen=True, kw_only=True)
class Settings(NodeKeys, ProcessKeys, ApiKeys, ControlKeys):
    path: Path
    warnings: tuple[ConfigProblem, ...]
    origins: Mapping[str, str] = field(repr=False)

    def origin(self, name: str) -> str:
        """Return `default`, `this machine`, `file:line` or `environment FLEET_…`."""
        return self.origins.get(name, "default")

    def require(self, *names: str) -> None:
        """Raise ConfigError for the keys that are not set."""
        problems = []
        for key in (KEYS[name] for name in names if getattr(self, name.lower()) in {"", None}):
            fix = f"set it in the file or as FLEET_{key.name}; accepted: {key.parser.accepted}"
            reason = f"not set, and this process needs it ({key.meaning}); {fix}"
            problems.append(ConfigProblem(key.name, reason, str(self.path)))
        if problems:
            raise ConfigError(problems)

    def describe(self) -> list[SettingReport]:
        """Return the rows of `fleet config show`, without secrets."""
        rows = []
        for name, key in MACHINE_KEYS.items():
            value = getattr(self, name.lower())
            text = "" if value is None else format_value(value)
            if text and key.secret:
                text = "(hidden)"
            rows.append(SettingReport(name, text or NOT_SET, self.origin(name), key.scope, key.meaning))
        return rows


def load_settings(path: Path | None, environ: Mapping[str, str]) -> Settings:
    """Read `path`, else `FLEET_CONFIG`, else the default file. Raise one ConfigError with all problems."""
    named = path or environ.get("FLEET_CONFIG")
    path = Path(named or DEFAULT_PATH)
    warnings = []
    try:
        entries, problems = read_shell_file(path)
    except FileNotFoundError:
        entries = []
        problems = []
        if named:
            warnings.append(ConfigProblem("file", "does not exist; the defaults apply", str(path)))
    except OSError as error:
        raise ConfigError([ConfigProblem("file", f"cannot be read: {error.strerror}", str(path))]) from None
    for variable, text in sorted(environ.items()):
        name = canonical_name(variable.removeprefix("FLEET_"))
        # The command line has other FLEET_ variables, so only keys and near misses count.
        if variable.startswith("FLEET_") and (name in KEYS or suggestion(name.upper(), KEYS, 0.85)):
            entries.append((name, text, f"environment {variable}"))

    values: dict[str, Any] = {"node_name": platform.node(), "node_arch": effective_arch(platform.machine())}
    origins = {name.upper(): "this machine" for name in values}
    for name, text, where in entries:
        if name in MACHINE_KEYS:
            origins[name] = where
            try:
                values[name.lower()] = KEYS[name].parse(text, where)
            except ConfigError as error:
                problems += error.problems
        elif name in KEYS:
            reason = f"cluster-wide, kept in the database: no effect here; use `fleet ctl set-config {name} VALUE`"
            warnings.append(ConfigProblem(name, reason, where))
        else:
            warnings.append(ConfigProblem(name, f"unknown key, no effect{suggestion(name.upper(), KEYS)}", where))
    settings = Settings(**values, path=path, warnings=tuple(warnings), origins=origins)
    if overlap := overlap_with_default(settings.node_storage_pools, settings.default_pool):
        problems.append(ConfigProblem("NODE_STORAGE_POOLS", overlap, settings.origin("NODE_STORAGE_POOLS")))
    if problems:
        raise ConfigError(problems)
    if any(isinstance(location, RbdLocation) for location in settings.node_storage_pools.values()):
        settings.require("CEPH_KEY_FILE", "CEPH_FLEET_ID")
    return settings
