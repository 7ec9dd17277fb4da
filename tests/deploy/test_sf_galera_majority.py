"""The votes of sf-galera-majority, on a simulated clock. tests/soak/test_galera_majority.py has real members."""

import runpy
from itertools import combinations

import pytest

from tests.deploy.roots import PLAYBOOKS

tool = runpy.run_path(str(PLAYBOOKS / "roles/sf_mariadb/files/sf-galera-majority"))
WAIT_SECONDS = 600
FIRST = "1e0a3c5e-aaaa-11f1-8000-000000000000"


class Host:
    """The records and steps of sf-galera and sf-galera-view. `data` lists the commits."""

    def __init__(self, voters):
        self.files = {"voters": " ".join(voters), "floor": str(len(voters) // 2 + 1)}
        self.cluster = FIRST
        self.data = ["first"]
        self.epoch = 0
        self.running = False
        self.is_broken = False

    def has(self, name):
        return name in self.files

    def read(self, name):
        return self.files.get(name, "")

    def is_running(self):
        return self.running

    def start(self):
        self.running = True
        view = str(id(self)) if self.has("promise") or not self.data else self.cluster
        self.files |= {"waiting": "", "awaited-view": view}
        self.remove("founding", "read-only")

    def remove(self, *names):
        for name in names:
            self.files.pop(name, None)

    def step(self, name, *arguments):
        if name == "view":
            return str(self.epoch)
        if name == "vote":
            self.running = False
            if self.is_broken:
                raise tool["subprocess"].CalledProcessError(1, "sf-galera")
            self.epoch = int(arguments[0])
            self.files.setdefault("promise", "")
            return f"{self.cluster}:{len(self.data)}" if self.data else ""
        if name == "found":
            epoch = f"{int(arguments[0]):012x}"
            self.cluster = f"{epoch[:8]}-{epoch[8:]}-8fee-8000-000000000000"
            self.running = True
            self.remove("waiting")
            self.files |= {"founding": "", "read-only": ""}
        elif name == "open":
            self.remove("read-only")
        else:
            if arguments[0]:
                self.files["promise"] = arguments[0]
            if self.has("founding") or not self.running:
                self.start()
        return ""


class Site:
    def __init__(self, names):
        self.hosts = {name: Host(names) for name in names}
        self.members = {}
        self.seconds = 0
        self.copies = True

    def switch_on(self, names):
        for name in names:
            self.hosts[name].start()
            self.members[name] = tool["Member"](name, WAIT_SECONDS, self.hosts[name], self.ask, lambda: self.seconds)

    def cut_power(self, *, returning):
        self.members = {}
        self.switch_on(returning)

    def ask(self, name, request):
        return self.members[name].answer(request) if name in self.members else None

    def in_cluster(self):
        return [name for name in self.members if self.hosts[name].running and not self.hosts[name].has("waiting")]

    def serving(self):
        return sorted(name for name in self.in_cluster() if not self.hosts[name].has("read-only"))

    def write(self, commit):
        for name in self.serving():
            self.hosts[name].data.append(commit)

    def run(self, seconds):
        for _ in range(seconds // 20):
            self.seconds += 20
            for member in self.members.values():
                member.turn()
            assert len({self.hosts[name].cluster for name in self.in_cluster()}) <= 1
            if self.in_cluster() and self.copies:
                self.copy(self.hosts[self.in_cluster()[0]])

    def copy(self, donor):
        running = [self.hosts[name] for name in self.members if self.hosts[name].running]
        for host in running:
            host.cluster = donor.cluster
            host.epoch = max(host.epoch, donor.epoch)
            host.data = list(donor.data)
            host.remove("waiting", "promise")
        if len(running) >= int(donor.read("floor")):
            donor.remove("founding")


def test_majority_waits_and_then_starts_from_its_newest_member():
    site = Site("abc")
    site.hosts["b"].data.append("last")
    site.switch_on("ab")
    site.run(WAIT_SECONDS)
    assert site.in_cluster() == []

    site.run(60)
    assert site.serving() == ["a", "b"]
    assert site.hosts["a"].data == ["first", "last"]


@pytest.mark.parametrize(("names", "returning"), [("abc", "c"), ("abcde", "de")])
def test_minority_never_starts(names, returning):
    site = Site(names)
    site.switch_on(returning)
    site.run(3 * WAIT_SECONDS)
    assert site.in_cluster() == []


@pytest.mark.parametrize(
    "change",
    [
        lambda host: host.remove("voters"),
        lambda host: host.files.update(voters="a b d"),
        lambda host: host.files.update(forced=""),
        lambda host: host.files.update(copying=""),
        lambda host: host.data.clear(),
        lambda host: setattr(host, "running", False),
        lambda host: setattr(host, "cluster", FIRST.replace("a", "b")),
    ],
    ids=["no proof", "other members", "forced", "joiner", "no data", "stopped", "unrelated data"],
)
def test_member_does_not_count(change):
    site = Site("abc")
    site.switch_on("ab")
    change(site.hosts["b"])
    site.run(3 * WAIT_SECONDS)
    assert site.in_cluster() == []


@pytest.mark.parametrize(
    ("names", "second"),
    [
        (names, "".join(second))
        for names in ("abc", "abcde")
        for second in combinations(names, len(names) // 2 + 1)
        if names[-1] in second
    ],
)
def test_second_power_cut_keeps_what_the_first_survivors_wrote(names, second):
    site = Site(names)
    site.hosts[names[-1]].data += ["unflushed elsewhere"] * 9
    site.switch_on(names[: len(names) // 2 + 1])
    site.run(WAIT_SECONDS + 80)
    site.write("between")

    site.cut_power(returning=second)
    site.run(WAIT_SECONDS + 80)

    assert site.serving() == list(second)
    assert [site.hosts[name].data for name in second] == [["first", "between"]] * len(second)


def test_all_members_vote_at_once_only_if_galera_cannot_start_them():
    site = Site("abc")
    site.switch_on("abc")
    site.run(100)
    assert [host.epoch for host in site.hosts.values()] == [0, 0, 0]

    site.hosts["a"].data.clear()
    site.cut_power(returning="abc")
    site.run(100)
    assert site.serving() == ["a", "b", "c"]


def test_member_that_cannot_vote_does_not_hold_up_the_others():
    site = Site("abc")
    site.hosts["c"].data.clear()
    site.hosts["c"].is_broken = True
    site.switch_on("abc")
    site.copies = False
    site.run(WAIT_SECONDS + 100)
    assert site.in_cluster() == ["a"]


def test_founder_serves_nothing_alone_and_gives_up():
    site = Site("abc")
    site.copies = False
    site.switch_on("ab")
    site.run(WAIT_SECONDS + 60)
    assert (site.in_cluster(), site.serving()) == (["a"], [])

    site.run(tool["FOUNDING_SECONDS"])
    assert site.in_cluster() == []


def test_power_cut_during_the_copy_after_a_vote_needs_no_third_member():
    site = Site("abc")
    site.copies = False
    site.switch_on("ab")
    site.run(WAIT_SECONDS + 60)
    site.hosts["b"].data.clear()
    site.copies = True

    site.cut_power(returning="ab")
    site.run(WAIT_SECONDS + 80)

    assert site.serving() == ["a", "b"]
    assert site.hosts["b"].data == ["first"]


def test_voter_refuses_another_vote_while_a_founder_may_be_left():
    site = Site("abc")
    site.switch_on("b")
    member = site.members["b"]
    member.wait_seconds = 20
    site.run(60)
    request = {"step": "vote", "voters": ["a", "b", "c"], "all_present": False}
    assert member.answer(request | {"epoch": 1})

    site.run(tool["HOLD_SECONDS"] + tool["FOUNDING_SECONDS"])
    assert site.hosts["b"].running
    assert member.answer(request | {"epoch": 2}) is None

    site.run(tool["PROMISE_SECONDS"])
    assert member.answer(request | {"epoch": 1}) is None
    assert member.answer(request | {"epoch": 2})
