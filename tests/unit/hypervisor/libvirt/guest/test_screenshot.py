"""The PPM of an older QEMU becomes a PNG."""

import io
import random

import pytest
from PIL import Image

from fleet.hypervisor.libvirt.guest.screenshot import as_png
from fleet.model.console.screen_limits import PNG_END
from fleet.model.domains.driver_errors import HypervisorError


def test_ppm_keeps_each_pixel_even_if_the_first_looks_like_white_space():
    pixels = b"\n \t" + random.Random(1).randbytes(3 * (7 * 5 - 1))

    png = as_png(b"P6\n7 5\n255\n" + pixels)

    picture = Image.open(io.BytesIO(png))
    assert (picture.format, picture.size, picture.tobytes()) == ("PNG", (7, 5), pixels)
    assert png.endswith(PNG_END)
    assert as_png(png) == png


@pytest.mark.parametrize("picture", [b"", b"GIF89a", b"P6\n2 2\n255\n" + bytes(11), b"P6\n0 0\n255\n"])
def test_other_content_is_refused(picture):
    with pytest.raises(HypervisorError, match="libvirt's screenshot"):
        as_png(picture)
