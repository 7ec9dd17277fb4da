"""The parts of an instance's request, and its updates."""
