"""The kind of pool that keeps each disk as a file in POOL/UUID, on a local or a network file system."""
