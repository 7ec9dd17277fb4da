"""Reading a machine's configuration and other files that operators write."""

from fleet.config.settings import DEFAULT_PATH, Settings, load_settings
from fleet.model.config.config_value import ConfigError, ConfigProblem

__all__ = ["DEFAULT_PATH", "ConfigError", "ConfigProblem", "Settings", "load_settings"]
