"""Stored operations: their parameters, progress, waits and limits."""
