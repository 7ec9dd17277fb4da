"""Start, stop, reboot, sleep, the restart after a crash, and the rescue."""
