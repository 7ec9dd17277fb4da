"""The provider's settings, and the client that its resources share."""

from collections.abc import Mapping
from pathlib import Path
from threading import Lock
from typing import Any, Final

from tf.schema import Attribute

from fleet.client import Client
from fleet.terraform.attributes import NUMBER, TEXT, is_known
from fleet.terraform.interruption import InterruptibleClient, Interruption
from fleet.terraform.problems import Problem, may_skip_refresh

SETTINGS: Final = (
    Attribute("url", TEXT, "The API, or several hosts with commas; default: FLEET_URL", optional=True),
    Attribute("namespace", TEXT, "The namespace to log in to; default: FLEET_NAMESPACE, or `system`", optional=True),
    Attribute("key", TEXT, "The API key; default: FLEET_KEY", optional=True, sensitive=True),
    Attribute("key_file", TEXT, "The file that holds the key; default: FLEET_KEY_FILE", optional=True),
    Attribute("ca_file", TEXT, "The CA of an https URL; default: FLEET_CA_FILE, or the system's", optional=True),
    Attribute("wait_seconds", NUMBER, "The limit of each wait; default: 300, or 6 hours for a disk", optional=True),
    Attribute(
        "migration_bandwidth_mb", NUMBER, "MiB/s for the migration after a new pin or rule; admin only", optional=True
    ),
)


class Connection:
    def __init__(self, environ: Mapping[str, str]) -> None:
        self.interruption = Interruption()
        self.has_refreshed = False
        self.choosing_a_node = Lock()
        self.wait_seconds: int | None = None
        self.migration_bandwidth_mb: int | None = None
        self._environ = environ
        self._client: Client | None = None
        self._failure: Exception | None = None

    def open(self, settings: Mapping[str, Any]) -> None:
        """Log in now, so that a wrong key is one failed login, not one for each resource.

        With an error, Terraform quotes a line of the provider block. If that block has a key, the resources report it.
        """
        self.has_refreshed = False
        self._failure = None
        if not is_known(dict(settings)):  # a plan that only creates needs no client
            return
        try:
            self._log_in(settings)
        except Exception as error:
            if not settings["key"]:
                raise
            self._failure = error

    def raise_failure(self) -> None:
        if self._failure:
            raise self._failure

    def _log_in(self, settings: Mapping[str, Any]) -> None:
        if settings["key"] and settings["key_file"]:
            raise Problem("the provider has both key and key_file; keep one of them")
        self.wait_seconds = settings["wait_seconds"]
        if self.wait_seconds is not None and not (isinstance(self.wait_seconds, int) and self.wait_seconds > 0):
            raise Problem(f"wait_seconds must be a whole number above 0, not {self.wait_seconds}")
        self.migration_bandwidth_mb = settings["migration_bandwidth_mb"]
        client = InterruptibleClient.from_env(
            url=settings["url"],
            namespace=settings["namespace"],
            key=settings["key"],
            key_file=settings["key_file"] and Path(settings["key_file"]).expanduser(),
            ca_file=settings["ca_file"] and Path(settings["ca_file"]).expanduser(),
            environ=self._environ,
            interruption=self.interruption,
        )
        self.interruption.answer_of(client.token)
        self._client = client

    @property
    def is_open(self) -> bool:
        return self._client is not None

    @property
    def client(self) -> Client:
        self.raise_failure()
        if self._client is None:
            raise Problem("the provider's settings are not known yet", "first apply what they depend on, with -target")
        return self._client

    def is_applying(self) -> bool:
        """Terraform plans each change again just before it applies it, and does not say which plan it asks for.

        It configures the provider anew for the apply, and only the first plan follows a refresh.
        """
        return not self.has_refreshed and not may_skip_refresh()
