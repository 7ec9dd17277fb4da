"""Installed alert rules outlive their release, so their runbook links must keep leading to the runbook."""

from pathlib import Path

from tests.tidy.tree import refuse, text_of

# The rules of 0.1.0-preview, 0.1.0 and 0.2.0 link to this page, with the alert's name in lower case as the anchor.
OLD_PAGE = Path("docs/operator/monitoring.md")
OLD_ALERTS = (
    "FleetApiDown",
    "FleetNotScraped",
    "FleetLedgerDown",
    "FleetInternalErrors",
    "FleetCreatesSlow",
    "FleetApiOverloaded",
    "FleetAuthenticationLimitHit",
    "FleetCertificateExpiring",
    "FleetCertificateExpiringSoon",
    "FleetReconcilerStale",
    "FleetReconcilerNeverRan",
    "FleetReconcilePassFailed",
    "FleetLedgerDrift",
    "FleetCounterClamped",
    "FleetUnguardedAdmission",
    "FleetForcedPlacement",
    "FleetDemandWaived",
    "FleetNodeInError",
    "FleetNodeEmulated",
    "FleetNodeMissing",
    "FleetFencingFailed",
    "FleetSampleOld",
    "FleetAllSamplesOld",
    "FleetNodeOverLimit",
    "FleetDomainsDiffer",
    "FleetReservationClamped",
    "FleetOperationsOverdue",
    "FleetOperationOld",
    "FleetCreatesFailing",
    "FleetNearlyFull",
    "FleetCreatesRefused",
    "FleetRulesBroken",
    "FleetSnapshotsOverdue",
    "FleetClaimExceeded",
    "FleetClaimEnds",
)
# The rules of 0.3.0 and 0.4.0 link to this page in the same way. They have the alerts above, and these.
RUNBOOK = Path("docs/reference/alerts.md")
LATER_ALERTS = (
    "FleetAuthorityExpiring",
    "FleetNodeTokenExpiring",
    "FleetReplicaNotApplying",
    "FleetReplicaDetached",
    "FleetSemiSyncOff",
    "FleetGaleraMemberLost",
    "FleetGaleraStalled",
    "FleetGaleraClockSkew",
    "FleetNodeUnderPressure",
    "FleetOomKill",
    "FleetStorageOffline",
    "FleetStoragePoolOffline",
    "FleetInstancesLost",
    "FleetGuestsHalted",
    "FleetMaintenanceStalled",
    "FleetMaintenanceFinishedNoNode",
    "FleetSnapshotStoreFilling",
    "FleetBackupOverdue",
)


def test_old_anchors_lead_on_to_the_runbook() -> None:
    _, section = text_of(OLD_PAGE).split("## Respond to an alert")

    assert "(../reference/alerts.md)" in section
    refuse(
        f"{OLD_PAGE}: the anchor of {alert} is missing"
        for alert in OLD_ALERTS
        if f'<a id="{alert.lower()}"></a>' not in section
    )


def test_runbook_keeps_a_section_for_each_released_alert() -> None:
    refuse(
        f"{RUNBOOK}: the section of {alert} is missing"
        for alert in (*OLD_ALERTS, *LATER_ALERTS)
        if f"\n### {alert}\n" not in text_of(RUNBOOK)
    )
