"""Requests that are remembered, take turns, or wait for capacity."""
