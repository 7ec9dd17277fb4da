"""Explanations of decisions: reasons, remedies, timelines and remaining capacity."""
