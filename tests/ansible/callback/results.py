"""An Ansible callback that appends each task's result to the file TASK_RESULTS, as a line of JSON."""

import json
import os
from pathlib import Path

from ansible.plugins.callback import CallbackBase


class CallbackModule(CallbackBase):
    CALLBACK_VERSION = 2.0
    CALLBACK_TYPE = "notification"
    CALLBACK_NAME = "results"

    def v2_runner_on_ok(self, result):
        self._append(result, failed=False)

    def v2_runner_on_failed(self, result, ignore_errors=False):
        self._append(result, failed=True)

    def _append(self, result, failed):
        warnings = [warning.event.msg for warning in result.warnings]
        values = {**result.result, "failed": failed, "warnings": warnings}
        with Path(os.environ["TASK_RESULTS"]).open("a") as file:
            print(json.dumps([result.task.name, values], default=str), file=file)
