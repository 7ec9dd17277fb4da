"""The process that computes one back-test. It only reads the ledger, so its low priority cannot delay a lock's release.

| stream | content |
|---|---|
| input | one JSON object: `database_url` and the back-test's `id` |
| output | a line with a whole percentage after each step, then a JSON object with `report` or `error` |
"""

import json
import os
import sys
from contextlib import closing
from typing import Any

from fleet.ledger.db.database import Database
from fleet.ledger.records.history import backtests
from fleet.model.errors import FleetError, NoSuch
from fleet.model.scheduling.backtest import BacktestRequest
from fleet.services.backtest.comparison import compare


def main() -> None:
    parent = os.getppid()
    job = json.load(sys.stdin)
    # An installed strategy may print. That must not reach the API's reader.
    output = sys.stdout
    sys.stdout = sys.stderr
    reported = 0

    def on_progress(part: float) -> None:
        nonlocal reported
        if os.getppid() != parent:
            raise SystemExit(1)
        if int(100 * part) > reported:
            reported = int(100 * part)
            print(reported, file=output, flush=True)

    result: dict[str, Any]
    try:
        with closing(Database(job["database_url"], pool_size=1)) as db:
            backtest = backtests.get(db, job["id"])
            if backtest is None:
                raise NoSuch("backtest")
            result = {"report": compare(db, BacktestRequest.model_validate(backtest.request), on_progress)}
    except FleetError as error:
        result = {"error": error.public_message}
    print(json.dumps(result), file=output, flush=True)


if __name__ == "__main__":
    main()
