"""Verification and repair of the counters, and periodic clean-up."""
