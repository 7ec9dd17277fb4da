"""Joins the checks to one answer."""

import math
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

from fleet.ledger.db.excerpt import Excerpt
from fleet.services.base.context import Context
from fleet.services.monitoring import attention, overview
from fleet.services.monitoring.expiring import Expiry
from fleet.services.monitoring.status import control_plane, restarts, survey
from fleet.services.monitoring.status.check import Check
from fleet.services.monitoring.status.survey import Survey
from fleet.services.tasks.recovery_forecast import pause_after


@dataclass(frozen=True, slots=True)
class Status:
    checks: Sequence[Check]
    expiring: Excerpt[Expiry]

    @property
    def can_lose_host(self) -> bool:
        return all(check.ok for check in self.checks)


class StatusReader:
    """Keep one for each process, and call it from one thread at a time: it remembers the survey of a large fleet."""

    def __init__(self, ctx: Context, served_certificate: Expiry | None = None) -> None:
        self._ctx = ctx
        self._served_certificate = served_certificate
        self._survey = Survey()
        self._survey_due = -math.inf

    def read(self) -> Status:
        ctx = self._ctx
        db = ctx.database
        # A dead host costs each of these probes its time-out.
        with ThreadPoolExecutor(thread_name_prefix="status") as threads:
            probes = [
                threads.submit(control_plane.database, db),
                threads.submit(control_plane.redis, ctx.settings.redis_url),
                threads.submit(control_plane.api, ctx.settings.api_urls, ctx.settings.api_ca_file),
            ]
            troubles = attention.read(db, None, self._served_certificate)
            self._renew_survey()
        checks = [
            *(probe.result() for probe in probes),
            control_plane.reconciler(db, troubles),
            restarts.storage(self._survey),
            restarts.fencing(ctx, self._survey),
            restarts.room(self._survey),
            control_plane.backups(db, troubles),
        ]
        return Status(checks, troubles.expiring)

    def _renew_survey(self) -> None:
        began = self._ctx.elapsed()
        if began < self._survey_due:
            return
        self._survey = survey.take(self._ctx)
        if len(self._survey.guests_by_node) > overview.SMALL_FLEET_NODES:
            self._survey_due = began + pause_after(self._ctx.elapsed() - began)
