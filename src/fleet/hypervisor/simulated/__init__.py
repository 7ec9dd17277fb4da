"""The driver of simulated nodes."""
