"""Waiting for an operation, and showing its progress."""
