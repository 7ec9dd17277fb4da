"""The child process of `sending.py`, and the only user of Apprise.

It reads one line of JSON with `urls` and a `message`; without a message, it only checks the URLs. It prints a list with
an error or null for each URL. An error is made of fixed words and status codes: Apprise's texts and a server's
answers may quote the URL.
"""

import json
import logging
import os
import re
import smtplib
import socket
import ssl
import sys
import threading
from typing import Any, Final

import requests
from apprise import Apprise, AppriseAsset, NotifyBase, NotifyFormat, NotifyType, OverflowMode
from apprise.manager_plugins import NotificationManager
from apprise.plugins.email import NotifyEmail
from apprise.plugins.ntfy import NotifyNtfy

TYPES: Final = {"info": NotifyType.INFO, "warning": NotifyType.WARNING, "critical": NotifyType.FAILURE}
MALFORMED: Final = "Apprise cannot use this URL; check its parts, and in a password write / as %2F and ? as %3F"
CAUSES_MAX: Final = 10

# Chat services act on @everyone, <!channel>, <URL|text> and [text](URL), even in what Apprise sends as plain text.
_MARKUP: Final = re.compile(r"(?<=@)(?=\w)|(?<=<)(?=\S)|(?<=\])(?=\()")
_VERBATIM: Final = re.compile(r"(?i)(mailto|json|form|xml)s?://")
_LOGIN: Final = re.compile(r"(?<=://)[^/?]*(?=@)")
# A / or a ? ends the host, so Apprise would take the user for it. A port and `/@channel` are no such case.
_CUT_PASSWORD: Final = re.compile(r"\w+://[^/?@\[]*:(?!\d+[/?])[^/?@]*[/?][^=]*(?<!/)@")


class _Witness(logging.Handler):
    """Apprise only returns False. This notes the exception during which it logs, and the last answer over HTTP."""

    def __init__(self) -> None:
        super().__init__()
        self.error: BaseException | None = None
        self.status: int | None = None
        logger = logging.getLogger("apprise")
        logger.addHandler(self)
        logger.setLevel(logging.WARNING)
        send = requests.Session.send

        def send_and_note(*args: Any, **kwargs: Any) -> requests.Response:
            response = send(*args, **kwargs)
            self.status = response.status_code
            return response

        requests.Session.send = send_and_note  # type: ignore[method-assign]

    def emit(self, record: logging.LogRecord) -> None:
        self.error = sys.exception() or self.error

    def reason(self) -> str:
        error = self.error
        for _ in range(CAUSES_MAX):
            if error is None:
                break
            reason = _in_fixed_words(error)
            if reason is not None:
                return reason
            error = error.__cause__ or error.__context__
        if self.status is not None:
            return f"it has answered HTTP {self.status}"
        return f"Apprise has failed with {type(self.error).__name__}" if self.error else "Apprise has failed to send"


def _in_fixed_words(error: BaseException) -> str | None:
    if isinstance(error, smtplib.SMTPAuthenticationError):
        return f"the mail server has refused the login (SMTP {error.smtp_code})"
    if isinstance(error, smtplib.SMTPResponseException):
        return f"the mail server has answered SMTP {error.smtp_code}"
    words_by_type = {
        smtplib.SMTPRecipientsRefused: "the mail server has refused the recipient",
        smtplib.SMTPNotSupportedError: "the mail server offers no STARTTLS or no login",
        ssl.SSLCertVerificationError: "its certificate is not trusted, or is for another name",
        ssl.SSLError: "TLS has failed; check the scheme and the port",
        socket.gaierror: "its host name cannot be resolved",
        TimeoutError: "the connection has timed out",
        ConnectionResetError: "it has closed the connection",
    }
    for error_type, words in words_by_type.items():
        if isinstance(error, error_type):
            return words
    if isinstance(error, OSError) and isinstance(error.errno, int):
        return os.strerror(error.errno).lower()
    return None


def _service_of(url: str) -> NotifyBase | str:
    """Return the reason if the URL cannot be used."""
    scheme = url.partition("://")[0].lower()
    is_native = scheme in {"http", "https"}  # Apprise knows the own URLs of some services
    if not is_native and scheme not in NotificationManager():  # type: ignore[no-untyped-call]
        return "Apprise knows no such scheme"
    if _CUT_PASSWORD.match(url):
        return MALFORMED
    escaped = _LOGIN.sub(lambda login: login[0].replace("#", "%23").replace("@", "%40"), url, count=1)
    asset = AppriseAsset(app_id="fleet", app_desc="fleet", image_url_mask="", image_url_logo="", interpret_emojis=False)
    try:
        service = Apprise.instantiate(escaped, asset=asset)
    except Exception:  # noqa: BLE001 - the parsers of its services raise all kinds
        service = None
    if service is None and is_native:
        return "Apprise knows no service at this address; for a webhook, begin with json:// or jsons://"
    if service is None:
        return MALFORMED
    return _missing_part(service) or service


def _missing_part(service: NotifyBase) -> str | None:
    """Apprise accepts these URLs, and fails only when it sends."""
    if service.port is not None and not 0 < service.port < 2**16:
        return "its port is not between 1 and 65535"
    if isinstance(service, NotifyEmail) and not service.smtp_host:
        return "it names no valid mail server"
    if isinstance(service, NotifyEmail) and not service.targets:
        return "it names no valid recipient"
    if isinstance(service, NotifyNtfy) and not service.topics:
        return "it names no valid topic"
    return None


def _send(url: str, message: dict[str, str] | None) -> str | None:
    service = _service_of(url)
    if isinstance(service, str):
        return service
    if message is None:
        return None
    if service.overflow_mode is OverflowMode.UPSTREAM:  # a message that is refused as too long would block its queue
        service.overflow_mode = OverflowMode.TRUNCATE
    subject = message["subject"]
    body = message["body"]
    if not _VERBATIM.match(url):
        subject = _MARKUP.sub("\N{ZERO WIDTH SPACE}", subject)
        body = _MARKUP.sub("\N{ZERO WIDTH SPACE}", body)
    witness = _Witness()
    try:
        # With the format named, Apprise escapes the text for a service that takes only HTML or Markdown.
        if service.notify(
            title=subject, body=body, notify_type=TYPES[message["severity"]], body_format=NotifyFormat.TEXT
        ):
            return None
    except Exception as error:  # noqa: BLE001 - as above
        witness.error = error
    return witness.reason()


def _end_with_parent() -> None:
    os.read(sys.stdin.fileno(), 1)
    os._exit(1)


def main() -> None:
    request = json.loads(sys.stdin.readline())
    threading.Thread(target=_end_with_parent, daemon=True).start()
    answers = sys.stdout
    sys.stdout = sys.stderr  # whatever a service prints is not a part of the answer
    json.dump([_send(url, request["message"]) for url in request["urls"]], answers)
    answers.flush()


if __name__ == "__main__":
    main()
