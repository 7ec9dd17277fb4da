"""Creating, rotating and deleting keys. Each namespace manages its own."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial
from typing import Any

from fleet.ledger.db.database import Database
from fleet.ledger.records.access import namespace_keys
from fleet.ledger.records.access.namespace_keys import KeySecret, KeyView
from fleet.ledger.records.requests.idempotency import Keyed
from fleet.model.access.descendants import Descendants
from fleet.model.access.rights import OWNER, Rights
from fleet.model.errors import Conflict, NoSuch
from fleet.model.expected_values import Values
from fleet.model.input_errors import invalid
from fleet.names import SYSTEM
from fleet.services.access import namespaces
from fleet.services.access.authentication import (
    BARE_SECRET_RULE,
    FILE_KEY_PREFIX,
    Caller,
    find_bare,
    hashed,
    hashed_chosen,
    is_bare_secret,
    selector_of,
)
from fleet.services.base.idempotency import RetryKey, once_secret

NewKey = tuple[KeyView, str]


@dataclass(frozen=True, repr=False)
class KeyRing:
    """A caller's access to the keys of one namespace. No new secret outlives the caller's own key."""

    db: Database
    caller: Caller
    namespace: str
    auth_secret: str

    def listing(self, limit: int, after: str) -> list[KeyView]:
        namespaces.get(self.db, self.caller, self.namespace)
        return namespace_keys.listing(self.db, self.namespace, limit, after)

    def create(self, name: str, seconds: int | None, retry_key: RetryKey | None, *, rights: Rights = OWNER) -> NewKey:
        namespaces.get(self.db, self.caller, self.namespace)
        store = partial(namespace_keys.create_key, rights=rights)
        return self._issue(store, "namespace key", name, seconds, retry_key)

    def rotate(
        self, name: str, seconds: int | None, grace_seconds: int, retry_key: RetryKey | None, *, same_lifetime: bool
    ) -> NewKey:
        namespaces.get(self.db, self.caller, self.namespace)
        self._require_not_in_file(name)
        store = partial(namespace_keys.rotate_key, grace_us=grace_seconds * 1_000_000, same_lifetime=same_lifetime)
        return self._issue(store, "rotated namespace key", name, seconds, retry_key)

    def create_chosen(self, name: str, chosen: str, *, rights: Rights = OWNER) -> None:
        secret = self._chosen_secret(name, chosen)
        created = namespace_keys.create_key(
            self.db, self.namespace, name, secret, rights=rights, maker=self.caller.maker, by=self.caller.by
        )
        if created is None:
            raise NoSuch("namespace")

    def rotate_to_chosen(self, name: str, chosen: str) -> None:
        secret = self._chosen_secret(name, chosen)
        rotated = namespace_keys.rotate_key(
            self.db,
            self.namespace,
            name,
            secret,
            grace_us=0,
            same_lifetime=True,
            maker=self.caller.maker,
            by=self.caller.by,
        )
        if rotated is None:
            raise NoSuch("key")

    def delete(self, name: str, expected: Values | None = None, *, with_descendants: bool = False) -> Descendants:
        namespaces.get(self.db, self.caller, self.namespace)
        made = namespace_keys.delete_key(
            self.db,
            self.namespace,
            name,
            with_descendants=with_descendants,
            scope=self.caller.scope,
            tombstone=self._is_in_file(name),
            expected=expected,
            by=self.caller.by,
        )
        if made is None:
            raise NoSuch("key")
        return made

    def _is_in_file(self, name: str) -> bool:
        return self.namespace == SYSTEM and name.startswith(FILE_KEY_PREFIX)

    def _require_not_in_file(self, name: str) -> None:
        if self._is_in_file(name):
            host = name.removeprefix(FILE_KEY_PREFIX)
            detail = f"this key is in the ADMIN_KEY_FILE of {host}; remove that file and restart sf-api"
            raise Conflict(detail, state="in_a_file")

    def _chosen_secret(self, name: str, chosen: str) -> KeySecret:
        """It gets no selector: that fast hash would help to guess a secret that is not random."""
        owner = namespaces.get(self.db, self.caller, self.namespace)
        self._require_not_in_file(name)
        if not is_bare_secret(chosen):
            rule = f"must be {BARE_SECRET_RULE} and with no space at either end"
            raise invalid("key", f"{rule}, such as the output of `openssl rand -hex 32`")
        holder = find_bare(self.db, self.namespace, chosen)
        if holder is not None and holder.name != name:  # deleting one of the two would not revoke the secret
            raise Conflict(f"key {holder.name} has this secret already; choose another", state="exists")
        return KeySecret(hashed_chosen(owner, chosen), not_after_us=self.caller.expires_at_us)

    def _issue(
        self,
        store: Callable[..., KeyView | None],
        purpose: str,
        name: str,
        seconds: int | None,
        retry_key: RetryKey | None,
    ) -> NewKey:
        db = self.db
        namespace = self.namespace
        lifetime_us = None if seconds is None else seconds * 1_000_000

        def make(generated: str, keyed: Keyed | None) -> NewKey:
            key = f"{name}.{generated}"
            secret = KeySecret(hashed(key), lifetime_us, selector_of(key), self.caller.expires_at_us)
            view = store(db, namespace, name, secret, maker=self.caller.maker, keyed=keyed, by=self.caller.by)
            if view is None:
                raise NoSuch("key")
            return view, key

        def replay(generated: str, stored: Mapping[str, Any]) -> NewKey:
            return KeyView(**stored), f"{name}.{generated}"

        return once_secret(db, retry_key, purpose, namespace, name, secret=self.auth_secret, make=make, replay=replay)
