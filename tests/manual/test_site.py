"""`./dev docs`. Sphinx fails on a page that the navigation lacks, and on a link that it cannot resolve."""

import subprocess
import sys

import pytest

from tests.tidy.tree import ROOT
from tests.user_shell import download_environment


@pytest.mark.system
@pytest.mark.timeout(900)
@pytest.mark.soak
def test_site_builds_with_search_and_the_anchors_of_released_alerts():
    build = [sys.executable, "-m", "tools.site.build"]

    done = subprocess.run(build, cwd=ROOT, env=download_environment(), capture_output=True, text=True, check=False)

    assert done.returncode == 0, done.stderr
    site = ROOT / "build/manual"
    assert "docs/operator/checklist" in (site / "searchindex.js").read_text()
    assert 'id="fleetapidown"' in (site / "docs/operator/monitoring.html").read_text()
