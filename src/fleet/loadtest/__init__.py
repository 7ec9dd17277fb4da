"""Workloads, the driver that sends them to a service, and the reports of `simulate`, `replay` and `demo`."""
