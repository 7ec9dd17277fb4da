"""check_backup.py WHEEL ARCHIVE: fails unless that release can restore the archive. Runs on the controller."""

import re
import sys
from pathlib import Path
from zipfile import ZipFile

sys.path.insert(0, sys.argv[1])

from fleet.ledger.backup import archive
from fleet.model.errors import FleetError

with ZipFile(sys.argv[1]) as wheel:
    formats = re.findall(r"/migrations/versions/(r\d+)_", "\n".join(wheel.namelist()))
try:
    manifest = archive.check(Path(sys.argv[2]), max(formats))
except FleetError as error:
    sys.exit(error.detail)
sys.stdout.write(f"the backup that {manifest.host} took at {manifest.taken_at}\n")
