"""Putting the provider into a local plugin folder."""

import importlib.util
import platform
import sys
from pathlib import Path
from typing import Final

import fleet
from fleet.model.base.arch import effective_arch

SOURCE: Final = "localhost/fleet/fleet"
IMPLIED_FOLDER: Final = Path("~/.terraform.d/plugins")  # both programs search it unless they are configured otherwise
EXTRA_MISSING: Final = "the provider needs the extra `terraform`, which is not installed"
EXTRA_REMEDY: Final = f"in a checkout of fleet, run: {sys.executable} -m pip install '.[terraform]'"
PYTHON_PATH_FILE: Final = "python-path"

# A lock file holds the hash of the launcher's folder. The interpreter's path is kept outside of that folder, so that
# one lock file is valid on all machines.
LAUNCHER: Final = f"""\
#!/bin/sh
python=$(cat "$(dirname "$0")/../{PYTHON_PATH_FILE}")
if [ ! -x "$python" ]; then
    echo "the Python of the fleet provider is gone; run: fleet terraform install"
    exit 1
fi
exec "$python" -P -m fleet.terraform
"""
REQUIRED_PROVIDERS: Final = f"""\
terraform {{
  required_providers {{
    fleet = {{
      source  = "{SOURCE}"
      version = ">= {fleet.__version__}"
    }}
  }}
}}"""


def has_extra() -> bool:
    return importlib.util.find_spec("tf") is not None


def install(plugin_folder: Path) -> Path:
    """Write a launcher that runs the provider with this interpreter, and return its path."""
    version_folder = plugin_folder / SOURCE / fleet.__version__
    target = f"{platform.system().lower()}_{effective_arch(platform.machine())}"
    launcher = version_folder / target / f"terraform-provider-fleet_v{fleet.__version__}"
    launcher.parent.mkdir(parents=True, exist_ok=True)
    (version_folder / PYTHON_PATH_FILE).write_text(f"{sys.executable}\n")
    launcher.write_text(LAUNCHER)
    launcher.chmod(0o755)
    return launcher
