"""Start, stop, reboot, sleep and the rescue."""
