"""The probe that shows whether a folder can be written."""

import os
import tempfile


def write_and_read_back(folder: str) -> None:
    """Write a small temporary file through to the disk and compare it. Raises OSError."""
    content = b"fleet write probe\n" * 64
    with tempfile.NamedTemporaryFile(prefix=".fleet-write-probe-", dir=folder, buffering=0) as file:
        file.write(content)
        os.fsync(file)
        if os.pread(file.fileno(), len(content), 0) != content:
            raise OSError("the written data does not read back")
