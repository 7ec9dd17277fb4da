"""What the checklist's three hosts tell their operator. With -s, the tests print each mail with its delay.

The waits of five minutes are real. `checklist_site.py` says how to run the tests on kept hosts.
"""

import contextlib
import itertools
import json
import os
import re
import secrets
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

import pytest

from fleet.model.conditions.notification import LASTING_SECONDS
from tests.deploy.site import inside, wait_until
from tests.deploy.site_power import Power
from tests.soak import checklist_site
from tests.soak.three_hosts import SMALL_GUEST, ThreeHosts
from tests.support.services.receivers import SECRET, Mailbox, mail_server, webhook_server

pytestmark = pytest.mark.timeout(3600)

CONTROLLER = "192.0.2.1"
# The network is private, and fixed ports let kept hosts do without a second roll-out.
MAIL_PORT = 2525
PAGER_PORT = 8025
MONITOR_PORT = 8026
GUEST_COUNT = 40
FIRST_MESSAGE_SECONDS_MAX = 120
MESSAGES_MAX = 3
WARNING_SECONDS = max(LASTING_SECONDS.values())
FAULTS_IN_JOURNAL = re.compile(
    r"[._]broke\b|command denied|access denied|permission denied|read-only file system|operation not permitted",
    re.IGNORECASE,
)


class Mail(NamedTuple):
    seconds: float
    subject: str
    body: str


class Inbox:
    """The mails that arrive from now on."""

    def __init__(self, mailbox: Mailbox, event: str) -> None:
        self._mailbox = mailbox
        self._event = event
        self._earlier = len(mailbox.mails)
        self.opened_at = time.monotonic()

    def mails(self) -> list[Mail]:
        received = list(zip(self._mailbox.arrivals, self._mailbox.mails, strict=False))  # a mail may be arriving
        return [
            Mail(arrival - self.opened_at, mail["Subject"], mail.get_body(("plain",)).get_content())
            for arrival, mail in received[self._earlier :]
        ]

    def await_subject(self, pattern: str, seconds: float = 300) -> Mail:
        def matches() -> list[Mail]:
            return [mail for mail in self.mails() if re.search(pattern, mail.subject)]

        wait_until(matches, f"a mail about {pattern}", seconds)
        return matches()[0]

    def show(self) -> None:
        for mail in self.mails():
            print(f"\n=== {mail.seconds:.0f} s after {self._event}: {mail.subject}\n{mail.body}", flush=True)


@contextlib.contextmanager
def reading(mailbox: Mailbox, event: str) -> Iterator[Inbox]:
    inbox = Inbox(mailbox, event)
    try:
        yield inbox
    finally:
        inbox.show()


@pytest.fixture(scope="module")
def site():
    with contextlib.ExitStack() as stack:
        site = stack.enter_context(checklist_site.kept_or_new_machines())
        stack.enter_context(inside(site))
        yield site


@pytest.fixture(scope="module")
def mailbox(site):
    with mail_server(CONTROLLER, MAIL_PORT) as mailbox:
        yield mailbox


@pytest.fixture(scope="module")
def pager(site):
    with webhook_server(CONTROLLER, PAGER_PORT) as pager:
        yield pager


@pytest.fixture(scope="module")
def monitor(site):
    with webhook_server(CONTROLLER, MONITOR_PORT) as monitor:
        yield monitor


@pytest.fixture(scope="module")
def fleet(site, mailbox, pager, monitor):
    values = {
        "sf_notify": [mailbox.url(), f"critical {pager.url}"],
        "sf_notify_heartbeat_url": f"http://{monitor.address}/{SECRET}",
    }
    running = [host for host in site.hosts.values() if Power(host).is_on()]
    if not all(host.run(f"grep -sF {pager.url} /etc/sf/notify || true") for host in running):
        (site.inventory / "host_vars").mkdir(exist_ok=True)
        for name in site.hosts:
            (site.inventory / f"host_vars/{name}.json").write_text(json.dumps(values))
        checklist_site.install_checklist(site)
    fleet = ThreeHosts(site)
    with fleet.api:
        with reading(mailbox, "the set-up began"):  # kept hosts may owe messages
            fleet.return_to_service()
            await_all_clear(fleet)
        fleet.start_guests()
        fleet.command(f"ctl set-config CPU_OVERCOMMIT_RATIO {GUEST_COUNT}")
        yield fleet
        fleet.command("ctl unset-config CPU_OVERCOMMIT_RATIO")


def leader_of(fleet):
    holder = fleet.sql("SELECT holder FROM leases WHERE name = 'reconciler'")
    return fleet.site.hosts[holder.partition(":")[0]]


def condition_ids(fleet):
    return [condition["id"] for condition in fleet.api.get("/attention")["conditions"]]


def await_all_clear(fleet):
    """Wait until the operator has been told of each end."""
    owed = "SELECT id FROM conditions WHERE told IS NOT NULL UNION ALL SELECT subject FROM notifications"
    wait_until(lambda: not fleet.sql(owed), "each condition's end is delivered", pause_seconds=3)


def running_on(fleet, hosts):
    names = {host.name for host in hosts}
    with fleet.client(*(host.address for host in hosts)) as client:
        return {instance.uuid for instance in client.instances.list(state="running") if instance.node in names}


@contextlib.contextmanager
def doomed(fleet, host, guest_count, mailbox):
    """Fill the host up with guests. Afterwards, bring it back, and delete those guests."""
    names = [f"crowd-{secrets.token_hex(2)}-{number}" for number in range(len(running_on(fleet, [host])), guest_count)]
    for name in names:
        fleet.api.instances.create(name, placement={"node": host.name}, **SMALL_GUEST).wait()
        fleet.command(f"instance update {name} --unpin")
    fleet.await_redundancy()
    try:
        yield
    finally:
        with reading(mailbox, f"{host.name} was switched on"):
            fleet.return_to_service()
            await_all_clear(fleet)
        for deletion in [fleet.api.instances.delete(name) for name in names]:
            deletion.wait()


def cut_and_recover(fleet, host, mailbox):
    """Return the mails up to the evacuation's result, after which all guests run again."""
    guests = running_on(fleet, [host])
    with reading(mailbox, f"the power cut of {host.name}") as inbox:
        Power(host).cut()
        result = inbox.await_subject(f"{host.name} was fenced", 600)
        print(f"\n{len(guests)} guests, load {os.getloadavg()[0]:.1f}")
        assert guests <= running_on(fleet, fleet.others(host))
        assert f"its {len(guests)} instance" in result.subject
        return inbox.mails()


def assert_goals_are_met(mails, host):
    assert host.name in mails[0].subject
    assert mails[0].seconds <= FIRST_MESSAGE_SECONDS_MAX
    assert len(mails) <= MESSAGES_MAX


def test_each_control_host_reaches_each_target(fleet, mailbox, pager):
    with reading(mailbox, "fleet notify test") as inbox:
        print(fleet.command("notify test"))

    expected = {f"[fleet] test from {host.name}" for host in fleet.hosts}
    assert expected <= {mail.subject for mail in inbox.mails()}
    assert expected <= set(pager.titles)


def test_healthy_site_has_no_condition(fleet):
    print(fleet.command("status"))

    assert condition_ids(fleet) == []


@pytest.fixture(scope="class")
def host(fleet, mailbox):
    host = leader_of(fleet)
    with doomed(fleet, host, GUEST_COUNT, mailbox):
        assert leader_of(fleet) is host
        yield host


@pytest.fixture(scope="class")
def night(host, mailbox):
    return Inbox(mailbox, f"the power cut of {host.name}")


class TestWhileTheLeadersHostIsDead:
    """The host stays off for longer than a warning waits, as at night. The full pool makes use of that time."""

    def test_news_come_soon_and_in_few_messages(self, fleet, host, night, mailbox, pager):
        mails = cut_and_recover(fleet, host, mailbox)

        assert_goals_are_met(mails, host)
        wait_until(lambda: any(host.name in title for title in pager.titles if "critical" in title), "the pager rings")

    def test_full_pool_is_reported_and_so_is_its_end(self, fleet, host, mailbox):
        with reading(mailbox, "the pool's quota was set") as inbox:
            checklist_site.shell(fleet.site, "ceph osd pool set-quota vms max_bytes 1")
            try:
                alarm = inbox.await_subject("critical: The shared pool ceph is full")
                print(fleet.command("status", check=False))
            finally:
                checklist_site.shell(fleet.site, "ceph osd pool set-quota vms max_bytes 0")
        with reading(mailbox, "the pool's quota was removed") as inbox:
            inbox.await_subject("resolved: The shared pool ceph")

        assert "`ceph df`" in alarm.body

    def test_operator_is_woken_only_once(self, fleet, host, night):
        # Only the absence of a mail is tested, so there is nothing else to wait for.
        time.sleep(max(0, night.opened_at + WARNING_SECONDS + FIRST_MESSAGE_SECONDS_MAX - time.monotonic()))
        night.show()

        alarms = [mail for mail in night.mails() if "critical" in mail.subject and "pool" not in mail.subject]
        assert len(alarms) == 1


def test_death_of_another_host_is_reported_soon(fleet, mailbox):
    host = max(fleet.others(leader_of(fleet)), key=lambda other: len(running_on(fleet, [other])))
    with doomed(fleet, host, 2, mailbox):
        mails = cut_and_recover(fleet, host, mailbox)

    assert_goals_are_met(mails, host)


def test_fence_devices_pass_their_daily_test(fleet):
    def results():
        return list(
            map(json.loads, fleet.sql("SELECT content FROM summaries WHERE name LIKE 'fence-test/%'").splitlines())
        )

    wait_until(lambda: len(results()) == len(fleet.hosts), "each device is tested", 400, pause_seconds=5)

    assert [result for result in results() if "problem" in result] == []


def test_each_host_reports_a_stopped_database_and_the_heartbeat_pauses(fleet, mailbox, pager, monitor):
    def tell_all(verb):
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda host: host.run(f"systemctl {verb} mariadb"), fleet.hosts))

    assert monitor.arrivals[-1] > time.monotonic() - 90
    fencings = fleet.fencings()
    with reading(mailbox, "the database was stopped") as outage:
        tell_all("stop")
        try:
            alarms = [outage.await_subject(f"critical: {host.name} has no database", 420) for host in fleet.hosts]
            last_beat = monitor.arrivals[-1]
        finally:
            tell_all("start")
    alarm_count = len(outage.mails())
    with reading(mailbox, "the database was started") as recovery:
        for host in fleet.hosts:
            recovery.await_subject(f"resolved: {host.name} has its database again")
        wait_until(lambda: monitor.arrivals[-1] > recovery.opened_at, "the heartbeat resumes")
        fleet.await_redundancy()
    pauses = [round(later - earlier) for earlier, later in itertools.pairwise(monitor.arrivals)]
    print(f"seconds between heartbeats: {pauses}\nthe pager got:", *pager.titles, sep="\n")

    assert alarm_count == len(alarms)
    assert {alarm.subject for alarm in alarms} <= set(pager.titles)
    assert last_beat < outage.opened_at + 60
    assert fleet.fencings() == fencings


def test_no_reconciler_has_broken_or_was_denied_access(fleet):
    for host in fleet.hosts:
        journal = host.run("journalctl --unit sf-reconciler --output cat").splitlines()

        assert any("notification.sent" in line for line in journal)
        assert [line for line in journal if FAULTS_IN_JOURNAL.search(line)] == []


def test_no_secret_of_a_url_is_logged_or_stored(fleet):
    texts = {f"the journal of {host.name}": host.run("journalctl --all --output json") for host in fleet.hosts}
    texts["the ledger"] = fleet.hosts[0].run("mariadb-dump --hex-blob --single-transaction fleet")
    texts["Ansible's log"] = (fleet.site.folder / "ansible.log").read_text()

    assert all(texts.values())
    assert [place for place, text in texts.items() if SECRET in text] == []
