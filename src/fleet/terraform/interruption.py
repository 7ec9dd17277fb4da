"""How the provider's calls end after Ctrl-C, for which Terraform sends `StopProvider` and then waits for their answers.

| a call is                                        | it ends                          |
|--------------------------------------------------|----------------------------------|
| waiting for an operation, a node or an address   | at its next poll                 |
| pausing for `Retry-After`, or as the API is away | at once                          |
| hashing or uploading a file                      | after the present chunk          |
| waiting for a connection or an answer            | after at most `ANSWER_SECONDS`   |
"""

from collections.abc import Callable
from concurrent.futures import Future, wait
from functools import partial
from threading import Event, Thread
from typing import Any, Final, TypeVar

from fleet.client import Client, Response
from fleet.terraform.problems import Problem

ANSWER_SECONDS: Final = 3.0  # a create that is under way should still tell Terraform its uuid
POLL_SECONDS: Final = 0.1
UNANSWERED: Final = "interrupted while waiting for the API; a request that it has received may still take effect"

R = TypeVar("R")


class Interruption(Event):
    def end_wait(self, _polled: object) -> None:
        if self.is_set():
            raise Problem("the wait was interrupted; the operation continues")

    def end_reading(self) -> None:
        if self.is_set():
            raise Problem("interrupted while reading or uploading the image")

    def sleep(self, seconds: float) -> None:
        if self.wait(seconds):
            raise Problem(UNANSWERED)

    def answer_of(self, request: Callable[[], R]) -> R:
        """Nothing wakes a thread that resolves a name or connects, so the request gets one that can be left behind."""
        answer: Future[R] = Future()

        def run() -> None:
            try:
                answer.set_result(request())
            except Exception as error:  # noqa: BLE001 - `result` raises it again
                answer.set_exception(error)

        Thread(target=run, name="request", daemon=True).start()
        while not answer.done() and not self.is_set():
            wait([answer], POLL_SECONDS)
        if not wait([answer], ANSWER_SECONDS).done:
            raise Problem(UNANSWERED)
        return answer.result()


class InterruptibleClient(Client):
    def __init__(self, *arguments: Any, interruption: Interruption, **options: Any) -> None:
        super().__init__(*arguments, sleep=interruption.sleep, **options)
        self._interruption = interruption

    def send(self, *arguments: Any, **options: Any) -> Response:
        return self._interruption.answer_of(partial(super().send, *arguments, **options))
