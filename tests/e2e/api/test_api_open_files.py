"""`sf-api` under a low limit of open files, with more idle connections than that."""

import json
import socket
import subprocess
from contextlib import ExitStack, contextmanager

import pytest

from tests.servers import HOST, wait_until
from tests.support.api.served import Served, clean_environment

pytestmark = pytest.mark.system

LOW_LIMIT = 100


class LimitedApi(Served):
    def __init__(self, folder, redis_url, *, hard_limit):
        super().__init__(folder, f"sqlite:///{folder}/ledger.db", redis_url, workers=1)
        self.hard_limit = hard_limit

    def spawn(self):
        command = ["prlimit", f"--nofile={LOW_LIMIT}:{self.hard_limit}", *self.command()]
        with self.log.open("ab") as log:
            return subprocess.Popen(command, stdout=log, stderr=log, env=clean_environment())

    def shortages(self):
        lines = self.log.read_text().splitlines()
        return [json.loads(line) for line in lines if "api.out_of_open_files" in line]


@contextmanager
def idle_connections(api):
    with ExitStack() as stack:
        for _ in range(2 * LOW_LIMIT):
            stack.enter_context(socket.create_connection((HOST, api.port), timeout=20))
        yield


def test_api_serves_more_connections_than_its_inherited_soft_limit(tmp_path, redis_url):
    with LimitedApi(tmp_path, redis_url, hard_limit=10 * LOW_LIMIT) as api, idle_connections(api):
        assert api.answers()
        assert api.shortages() == []


def test_running_out_of_files_is_logged_once_and_the_api_recovers(tmp_path, redis_url):
    with LimitedApi(tmp_path, redis_url, hard_limit=LOW_LIMIT) as api:
        with idle_connections(api):
            wait_until(api.shortages, seconds=30, what="the shortage is logged")
        wait_until(api.answers, seconds=30, what="the API answers again")

        [shortage] = api.shortages()
        assert shortage["limit"] == LOW_LIMIT
