"""`./dev lab up|ssh|sync|down`: keep the lab for work by hand. See README.md in this folder."""

import argparse
import os
import signal
import sys
import traceback
from typing import NoReturn

import pytest

from tests.deploy.images import build_wheel
from tests.deploy.site import wait_until
from tests.lab import stages
from tests.lab.kept import KEPT, KeptLab, kept_lab
from tests.lab.lab import NAMES

USAGE = """\
The lab is up. On c1, `. /etc/sf/admin.sh` prepares the `fleet` command.
  ./dev lab ssh c1|h1|h2{server} [COMMAND]
  {enter} ansible-playbook -i {inventory}/hosts.yml site.yml
  ./dev lab down"""


def up(stage: str) -> int:
    if kept_lab():
        sys.exit("./dev lab: a lab is up already; `./dev lab down` ends it")
    print("starting the lab; this takes minutes, and longer if a stage must be built first", flush=True)
    reader, writer = os.pipe()
    if os.fork() == 0:
        os.close(reader)
        keep(stage, writer)
    os.close(writer)
    return 0 if os.read(reader, 1) else 1


def keep(stage: str, ready: int) -> NoReturn:
    """Hold the lab until SIGTERM. Until it is up, Ctrl-C in the caller's terminal ends it too."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        with stages.boot(stage) as lab:
            KEPT.write_text(KeptLab(pid=os.getpid(), folder=lab.site.folder, stage=stage).to_json())
            server = "|s1" if stage == "nfs" else ""
            print(USAGE.format(server=server, enter=lab.site.enter[0], inventory=lab.site.inventory), flush=True)
            os.setsid()
            nowhere = os.open(os.devnull, os.O_RDWR)
            for stream in (sys.stdin, sys.stdout, sys.stderr):
                os.dup2(nowhere, stream.fileno())
            os.write(ready, b"1")
            signal.pause()
    except KeyboardInterrupt:
        pass
    except (pytest.skip.Exception, pytest.fail.Exception) as reason:
        print(f"./dev lab: {reason}", file=sys.stderr)
    except Exception:  # noqa: BLE001  # the forked process must not return to its caller's code
        traceback.print_exc()
    os._exit(0)


def required_lab() -> KeptLab:
    kept = kept_lab()
    if not kept:
        sys.exit("./dev lab: no lab is up; `./dev lab up` starts one")
    return kept


def sync() -> int:
    lab = required_lab().attach()
    lab.replace_code(build_wheel(lab.site.folder))
    return 0


def ssh(host: str, command: list[str]) -> NoReturn:
    enter = required_lab().folder / "enter"
    os.execv(enter, [enter, f"TERM={os.environ.get('TERM', 'dumb')}", "ssh", host, *command])  # no shell


def down() -> int:
    kept = kept_lab()
    if not kept:
        print("no lab is up")
        return 0
    os.kill(kept.pid, signal.SIGTERM)
    wait_until(lambda: not kept.folder.exists(), "the lab ends")
    KEPT.unlink()
    return 0


def main() -> int:
    parser = argparse.ArgumentParser(prog="./dev lab", description="Keep the lab's machines for work by hand.")
    commands = parser.add_subparsers(dest="action", required=True)
    up_parser = commands.add_parser("up", help="boot the lab, with fleet rolled out")
    up_parser.add_argument("stage", nargs="?", choices=stages.STAGES, default="local", help="default: local")
    ssh_parser = commands.add_parser("ssh", help="open a shell on a host, or run a command there")
    ssh_parser.add_argument("host", choices=NAMES)
    ssh_parser.add_argument("command", nargs=argparse.REMAINDER)
    commands.add_parser("sync", help="copy the checkout's code into the lab, and restart the daemons")
    commands.add_parser("down", help="end the lab, and discard its changes")
    options = parser.parse_args()
    if options.action == "up":
        return up(options.stage)
    if options.action == "ssh":
        ssh(options.host, options.command)
    return sync() if options.action == "sync" else down()


if __name__ == "__main__":
    sys.exit(main())
