"""A control host with its admin key and its record of revocations, and the keys of the namespace `shop`."""

import time
from pathlib import Path
from typing import Any
from unittest.mock import Mock

from fleet.ledger.db.database import Database
from fleet.ledger.records.access import namespaces
from fleet.model.access.actor import FLEET
from fleet.model.errors import Unauthenticated
from fleet.services.access import revocation_file
from fleet.services.access.admin_key import ensure_admin_key
from fleet.services.access.authentication import Authenticator, Caller
from fleet.services.access.key_ring import KeyRing
from fleet.services.access.revocation_keeper import RevocationKeeper
from fleet.services.audit.restored_keys import RestoredKeys, revoke_again
from tests.support.ledger.fleet_setup import execute, rows

SECRET = "s" * 48
TABLES = ("namespaces", "namespace_keys", "revocations", "config", "nodes", "grants", "identity_provider")
Backup = dict[str, list[dict[str, Any]]]


class KeySite:
    def __init__(self, db: Database, folder: Path) -> None:
        self.db = db
        self.key_file = folder / "admin.key"
        ensure_admin_key(db, self.key_file, "c1")
        namespaces.create(db, "shop", by=FLEET)
        self.ring = self.ring_of("shop")
        self.authenticator = Authenticator(db, SECRET, time.time, Mock())
        self.keeper = RevocationKeeper(db, self.key_file, "c1")
        self.keeper.merge()
        (self.record,) = folder.glob("revocations-*.json")

    @property
    def admin_key(self) -> str:
        return self.key_file.read_text().strip()

    def ring_of(self, namespace: str) -> KeyRing:
        return KeyRing(self.db, Caller(namespace="system", key="test"), namespace, SECRET)

    def create(self, name: str, namespace: str = "shop") -> str:
        return self.ring_of(namespace).create(name, None, None)[1]

    def rotate(self, name: str, grace_seconds: int = 0) -> str:
        return self.ring.rotate(name, None, grace_seconds, None, same_lifetime=True)[1]

    def works(self, key: str, namespace: str = "shop") -> bool:
        try:
            self.authenticator.login(namespace, key, "127.0.0.1")
        except Unauthenticated:
            return False
        return True

    def back_up(self) -> Backup:
        return {table: rows(self.db, f"SELECT * FROM {table}") for table in TABLES}

    def load(self, backup: Backup) -> None:
        for table, stored in backup.items():
            execute(self.db, f"DELETE FROM {table}")
            for row in stored:
                binds = ", ".join(f":{column}" for column in row)
                execute(self.db, f"INSERT INTO {table} ({', '.join(row)}) VALUES ({binds})", **row)

    def start_api(self, host: str) -> RevocationKeeper:
        """On a further control host."""
        folder = self.key_file.with_name(host)
        folder.mkdir()
        keeper = RevocationKeeper(self.db, folder / "admin.key", host)
        keeper.merge()
        return keeper

    def copies_of(self, *hosts: str) -> list[revocation_file.Copy]:
        joined = self.key_file.with_name("joined")
        joined.write_text("".join((self.key_file.with_name(host) / self.record.name).read_text() for host in hosts))
        return revocation_file.read_joined(joined)

    def restore(self, backup: Backup, *other_hosts: str) -> RestoredKeys:
        self.load(backup)
        return revoke_again(self.db, self.key_file, "ann", self.copies_of(*other_hosts))
