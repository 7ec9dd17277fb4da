"""Installed alert rules outlive their release, so their runbook links must keep leading to the runbook."""

from pathlib import Path

from tests.tidy.tree import refuse, text_of

# The rules of 0.1.0-preview, 0.1.0 and 0.2.0 link to this page, with the alert's name in lower case as the anchor.
RELEASED_PAGE = Path("docs/operator/monitoring.md")
RELEASED_ALERTS = (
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


def test_released_anchors_lead_on_to_the_runbook() -> None:
    _, section = text_of(RELEASED_PAGE).split("## Respond to an alert")

    assert "(../reference/alerts.md)" in section
    refuse(
        f"{RELEASED_PAGE}: the anchor of {alert} is missing"
        for alert in RELEASED_ALERTS
        if f'<a id="{alert.lower()}"></a>' not in section
    )
