import subprocess
import sys

# In a process of its own, because other tests have imported the agent, and with it every call.
UNSERVED_CALLS = """
import importlib
import pkgutil

import fleet.api.app
from fleet.services.base.calls import CALLS

served = set(CALLS)
for module in pkgutil.walk_packages(fleet.services.__path__, "fleet.services."):
    importlib.import_module(module.name)
print(sorted(CALLS.keys() - served))
"""


def test_api_serves_every_call_that_the_services_declare():
    unserved = subprocess.check_output([sys.executable, "-c", UNSERVED_CALLS], text=True, timeout=120)

    assert unserved == "[]\n"
