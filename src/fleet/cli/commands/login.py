"""`fleet login` and `fleet logout`."""

import hashlib
import re
import secrets
import sys
import webbrowser
from collections.abc import Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import replace
from pathlib import Path
from typing import Annotated, Any, Final

from typer import Option

from fleet.cli.outcome import CliRefusal, Misused
from fleet.cli.printing.output import console, echo, printable, warn
from fleet.cli.session import CliContext
from fleet.client import ClientError, MissingKey, Unauthenticated, Unreachable, credentials
from fleet.client.session import Session
from fleet.client.stored_login import Login, LoginFile
from fleet.time_limit import in_thread

TRIES_MAX: Final = 3
Grant = Mapping[str, Any]


def login(
    cli: CliContext,
    browser: Annotated[bool, Option(help="Open the link, if this machine has a desktop")] = True,
) -> None:
    """Sign in through the identity provider, with a browser on any machine.

    Later commands, the Python client and Ansible use this login, unless they are given a key. If you have several
    grants, --as chooses the namespace.
    """
    logins = LoginFile(cli.environ)
    earlier = logins.find(cli.url)
    ca_file = str(Path(cli.ca_file).absolute()) if cli.ca_file else None
    verifier = secrets.token_urlsafe()
    pending = Login(url=cli.url, secret=verifier, ca_file=ca_file or (earlier.ca_file if earlier else None))
    with _session_of(cli, pending) as session:
        page = session.request_without_token("GET", "/auth/sign-in")["page"]
        if page is None:
            raise CliRefusal(
                {"code": "conflict", "detail": f"{session.url} has no identity provider"},
                hints=["use a key, or ask the admin to name one with `fleet identity-provider set`"],
            )
        _show_link(cli, f"{page}#terminal={hashlib.sha256(verifier.encode()).hexdigest()}", may_open=browser)
        secret, answer = _ask_for_code(session, verifier)
    grant = _choose(answer["grants"], cli.namespace if cli.is_namespace_given else None)
    done = replace(pending, secret=secret, person=answer["person"], namespace=grant["namespace"], grant=grant["id"])
    done = replace(done, namespaces=sorted({held["namespace"] for held in answer["grants"]}))
    with _session_of(cli, done) as session:
        session.token()  # a session that is not used at once expires
    logins.store(done)
    if earlier is not None:
        with suppress(ClientError), _session_of(cli, earlier) as session:  # it expires anyway
            session.log_out()
    if cli.output.is_human:
        cli.output.text(f"Signed in to {done.url} as {done.person}, in {_described(grant)}.")
    else:
        shown = {name: grant[name] for name in ("namespace", "role", "tag")}
        cli.output.record({"url": done.url, "person": done.person, **shown})
    if credentials.names_key(None, cli.environ):
        warn("FLEET_KEY or FLEET_KEY_FILE is set, and wins over this login; unset it")


def logout(cli: CliContext) -> None:
    """End the login, or the token of the key, on all API hosts. That closes its consoles. A key itself stays valid."""
    logins = LoginFile(cli.environ)
    stored = logins.find(cli.url if cli.is_url_given else None)
    ended = []
    if stored is not None:
        _end(cli, logins, stored)
        ended.append(f"Signed {stored.person} out of {stored.url}.")
    if stored is None or credentials.names_key(cli.key_file, cli.environ):
        with suppress(MissingKey), closing(cli.api) as session:
            if session.log_out():
                ended.append("Ended the token of the key. The key itself still works.")
    if cli.output.is_human:
        cli.output.lines(ended or ["You are not signed in."])
    else:
        cli.output.record({"signed_out": bool(ended)})


def _end(cli: CliContext, logins: LoginFile, stored: Login) -> None:
    try:
        with _session_of(cli, stored) as session:
            session.log_out()
    except Unreachable as error:
        hint = f"you are still signed in; if that cluster is gone, delete {logins.path}"
        raise Unreachable(error.message, hint) from None
    logins.remove(stored)


def _session_of(cli: CliContext, stored: Login) -> Session:
    folder = credentials.token_folder(cli.environ)
    ca_file = cli.ca_file or stored.ca_file
    return Session(stored.url, stored.namespace, ca_file=ca_file, login=stored, token_folder=folder)


def _tell(text: str) -> None:
    echo(console(error=True), text)


def _show_link(cli: CliContext, link: str, *, may_open: bool) -> None:
    _tell("Open this link in a browser, on any machine, and sign in:")
    print(f"\n  {printable(link)}\n", file=sys.stderr)  # `_tell` would wrap it
    has_desktop = sys.platform == "darwin" or cli.environ.get("DISPLAY") or cli.environ.get("WAYLAND_DISPLAY")
    if may_open and has_desktop and not cli.environ.get("SSH_CONNECTION") and link.startswith(("https:", "http:")):
        in_thread("browser", lambda: webbrowser.open(link))


def _answer_to(question: str) -> str:
    _tell(question)
    answer = sys.stdin.readline() if sys.stdin else ""
    if not answer:
        raise Misused("the input has ended, and you are not signed in", "a script needs a key")
    return answer.strip()


def _ask_for_code(session: Session, verifier: str) -> tuple[str, Mapping[str, Any]]:
    """Return the session's secret, and its person and grants."""
    for _ in range(TRIES_MAX):
        code = re.sub(r"[^A-Z0-9]", "", _answer_to("Enter the code that the browser shows:").upper())[:100]
        secret = f"{verifier}.{code}"
        try:
            return secret, session.request_without_token("POST", "/auth/session", {"secret": secret})
        except Unauthenticated:
            warn("that code is wrong, has expired, or belongs to another link")
    raise CliRefusal({"code": "forbidden", "detail": "you are not signed in"}, hints=["run `fleet login` again"])


def _choose(grants: Sequence[Grant], namespace: str | None) -> Grant:
    offered = [grant for grant in grants if namespace in {None, grant["namespace"]}]
    if not offered:
        warn(f"you have no grant in the namespace {namespace}, which --as or FLEET_NAMESPACE names")
        offered = list(grants)
    if len(offered) == 1:
        return offered[0]
    for number, grant in enumerate(offered, 1):
        _tell(f"  {number}. {_described(grant)}")
    for _ in range(TRIES_MAX):
        answer = _answer_to("Enter the number or the name of the namespace:")
        for number, grant in enumerate(offered, 1):
            if answer in {str(number), grant["namespace"]}:
                return grant
    raise Misused("no namespace was chosen, and you are not signed in")


def _described(grant: Grant) -> str:
    guests = f" of the guests with the tag {grant['tag']}" if grant["tag"] else ""
    return f"{grant['namespace']} ({grant['role']}{guests})"
