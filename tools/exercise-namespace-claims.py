#!/usr/bin/env python3
"""Run `fleet claim exercise` with the given flags. Without an installed fleet, use the environment of `./dev`."""

import os
import sys
from importlib.util import find_spec
from pathlib import Path

installed = find_spec("fleet") and find_spec("typer")
python = Path(sys.executable) if installed else Path(__file__).resolve().parents[1] / ".venv/bin/python"
if not python.exists():
    print("fleet is not installed for this interpreter; run `./dev install`", file=sys.stderr)
    sys.exit(2)
os.execv(python, [str(python), "-P", "-m", "fleet.cli.app", "claim", "exercise", *sys.argv[1:]])  # noqa: S606
