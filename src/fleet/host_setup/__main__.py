"""`check` reads the role's values as JSON from standard input. `apply` prints a line for each change."""

import argparse
import json
import sys

from fleet.host_setup.apply import apply
from fleet.host_setup.check import check
from fleet.host_setup.kernel import Kernel
from fleet.model.config.config_value import ConfigError
from fleet.sysfs import ROOT


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m fleet.host_setup", description=__doc__)
    parser.add_argument("command", choices=("check", "apply"))
    command = parser.parse_args().command
    kernel = Kernel(ROOT)
    try:
        problems = apply(kernel) if command == "apply" else check(ROOT, json.load(sys.stdin))
    except ConfigError as error:
        problems = [str(error)]
    sys.stdout.writelines(f"{change}\n" for change in kernel.changes)
    sys.stderr.writelines(f"{problem}\n" for problem in problems)
    return 1 if problems else 0


if __name__ == "__main__":
    sys.exit(main())
