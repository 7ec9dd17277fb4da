"""What every module does around its own work. As action plugins they run on the controller, and need no SSH."""

import json
import os
from abc import abstractmethod
from collections.abc import Mapping
from importlib import import_module
from typing import Any, Final

import yaml
from ansible.module_utils.common.arg_spec import ArgumentSpecValidator
from ansible.module_utils.errors import UnsupportedError
from ansible.plugins.action import ActionBase
from ansible_collections.fleet.cloud.plugins.doc_fragments.api import ModuleDocFragment
from ansible_collections.fleet.cloud.plugins.plugin_utils.connection import connect
from ansible_collections.fleet.cloud.plugins.plugin_utils.module_run import CannotApply, ModuleRun
from ansible_collections.fleet.cloud.plugins.plugin_utils.typed_text import with_typed_text

from fleet.client import ApiError, ClientError

MODULES: Final = "ansible_collections.fleet.cloud.plugins.modules"


class FleetAction(ActionBase):  # type: ignore[misc]  # Ansible ships no types
    _requires_connection = False

    @abstractmethod
    def apply(self, run: ModuleRun) -> None:
        """Do the module's work. A `ClientError` fails the task."""

    def run(self, tmp: str | None = None, task_vars: dict[str, Any] | None = None) -> dict[str, Any]:
        self._keep_source_unquoted()
        super().run(tmp, task_vars)
        try:
            options = self._options()
            client = connect(options, self._environment())
        except ClientError as error:
            return _failure(error)
        run = ModuleRun(client=client, options=options, is_check=bool(self._task.check_mode))
        with client:
            try:
                client.token()  # so that a wrong URL's 404 is not taken for a missing object
                self.apply(run)
            except ClientError as error:
                run.result |= _failure(error)
        result = {"changed": bool(run.before or run.after), **run.result}
        if result["changed"] and self._task.diff:
            result["diff"] = {"before": run.before, "after": run.after}
        return result

    def _keep_source_unquoted(self) -> None:
        """Leave Ansible only the name of the task's place, because the text there may hold a key.

        After a failure it quotes the lines up to the task's first one, or all arguments of an ad hoc command.
        """
        origin = self._task._origin  # noqa: SLF001 - Ansible has no public way
        place = origin and origin.replace(description=str(origin), path=None, line_num=None, col_num=None)
        self._task._ds = place  # noqa: SLF001 - likewise

    def _options(self) -> dict[str, Any]:
        """Validate the arguments against the module's documentation, so that the two cannot differ."""
        module = type(self).__module__.rpartition(".")[2]
        documentation = import_module(f"{MODULES}.{module}").DOCUMENTATION
        spec: dict[str, Any] = {}
        for text in (ModuleDocFragment.DOCUMENTATION, documentation):
            spec |= yaml.safe_load(text)["options"]
        for option in spec.values():
            if "suboptions" in option:  # the validator has another name for them
                option["options"] = option.pop("suboptions")
        checked = ArgumentSpecValidator(spec).validate(with_typed_text(self._task.args, spec))
        if checked.errors.errors:
            prefix = "Unsupported parameters: " if isinstance(checked.errors[0], UnsupportedError) else ""
            raise CannotApply(prefix + checked.errors.msg)
        # A round trip drops Ansible's marks on the values, and turns YAML's dates back into text.
        options: dict[str, Any] = json.loads(json.dumps(checked.validated_parameters, default=str))
        return options

    def _environment(self) -> Mapping[str, str]:
        """Ansible applies the keyword `environment` only to processes that it starts."""
        of_task: dict[str, Any] = {}
        self._compute_environment_string(of_task)
        return {**os.environ, **{name: str(value) for name, value in of_task.items()}}


def _failure(error: ClientError) -> dict[str, Any]:
    failure: dict[str, Any] = {"failed": True, "msg": str(error)}
    if isinstance(error, ApiError):
        failure["problem"] = error.problem
    return failure
