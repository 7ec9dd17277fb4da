"""An embedded control plane whose daemons come from the fork servers, which saves their imports at each start."""

from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path

from fleet.trial.control_plane import LocalControlPlane
from fleet.trial.processes import Processes
from tests.support.programs.forked_daemons import ForkedDaemon


class ForkingProcesses(Processes):
    def start(self, name: str, command: Sequence[str]) -> None:
        program = Path(command[0]).name
        if not program.startswith("sf-"):
            super().start(name, command)
            return
        log = self._state / f"log/{name}.log"
        daemon = ForkedDaemon(program.removeprefix("sf-"), *command[1:], environment=self._environment, log=log)
        self.children[name] = daemon
        (self._state / f"pid/{name}.pid").write_text(f"{daemon.pid}\n")


class ForkingPlane(LocalControlPlane):
    def _prepare_folder(self, stack: ExitStack) -> None:
        super()._prepare_folder(stack)
        environment = dict(self.processes._environment)
        del environment["PYTHONUNBUFFERED"]  # it would need a second server for each daemon
        self.processes = ForkingProcesses(self.state, environment)
        stack.callback(self.processes.stop)
