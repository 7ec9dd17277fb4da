"""Resources, quotas and forecasts, and a placement from files."""
