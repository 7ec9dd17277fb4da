"""Conditions, events and the audit log as text."""
