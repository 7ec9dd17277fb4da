"""Requests that bring one token at the same time share a check, but only through the cache."""

import asyncio
import threading

import pytest

from fleet.api import token_checks
from fleet.api.token_checks import TokenChecks
from fleet.model.errors import Unauthenticated
from fleet.services.access.caller import Caller

CALLER = Caller(namespace="tenant", key="k1")
HERE = "127.0.0.1"


class RevokedAfterOneCheck:
    """In place of the authenticator. Its first check lasts until `may_answer` is set."""

    def __init__(self, *, caches: bool) -> None:
        self.may_answer = threading.Event()
        self.has_begun = threading.Event()
        self._caches = caches

    def cached(self, _token: str) -> Caller | None:
        return CALLER if self._caches and self.may_answer.is_set() else None

    def verify(self, _token: str, _address: str) -> Caller:
        if self.has_begun.is_set():
            raise Unauthenticated("revoked")
        self.has_begun.set()
        assert self.may_answer.wait(60)
        return CALLER


async def two_requests(auth, *, hangs=False):
    checks = TokenChecks()
    first = asyncio.create_task(checks.verify(auth, "token", HERE))
    assert await asyncio.to_thread(auth.has_begun.wait, 60)
    second = asyncio.create_task(checks.verify(auth, "token", HERE))
    await (asyncio.wait([second]) if hangs else asyncio.sleep(0))
    auth.may_answer.set()
    return await asyncio.gather(first, second, return_exceptions=True)


@pytest.fixture
def patient(monkeypatch):
    monkeypatch.setattr(token_checks, "WAIT_SECONDS_MAX", 60)


@pytest.mark.usefixtures("patient")
def test_one_check_serves_the_requests_that_arrive_during_it():
    assert asyncio.run(two_requests(RevokedAfterOneCheck(caches=True))) == [CALLER, CALLER]


@pytest.mark.usefixtures("patient")
def test_result_that_is_too_old_for_the_cache_is_not_shared():
    first, second = asyncio.run(two_requests(RevokedAfterOneCheck(caches=False)))

    assert first == CALLER
    assert isinstance(second, Unauthenticated)


def test_check_that_hangs_holds_up_no_other_request():
    first, second = asyncio.run(two_requests(RevokedAfterOneCheck(caches=True), hangs=True))

    assert first == CALLER
    assert isinstance(second, Unauthenticated)
