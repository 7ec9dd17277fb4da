"""The pure core: (request, cluster view, seed) -> Decision. No I/O, no clock, no randomness of its own."""
