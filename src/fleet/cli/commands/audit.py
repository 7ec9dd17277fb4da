"""`fleet audit`."""

from fleet.cli.monitoring.audit_text import AuditOptions, print_audit
from fleet.cli.session import CliContext


def audit(cli: CliContext, options: AuditOptions) -> None:
    """List who has changed or read what: the last 100 actions, newest first (admin only)."""
    kind, key = options.subject()
    events = cli.api.get_all(
        "/admin/events",
        limit=options.rows_max + 1,
        object_type=kind or None,
        object_id=key or None,
        by=options.by or None,
        acts=not options.everything,
        sign_ins=options.everything,
        **options.query(),
    )
    print_audit(cli.output, events, options.rows_max)
