"""Reads a picture of a text console with a VGA font of 8 x 16 pixels."""

import functools
from pathlib import Path

import numpy as np
from PIL import Image

GLYPH_WIDTH = 8
GLYPH_HEIGHT = 16
TEXT_MODE_SIZE = (720, 400)  # its cells have a ninth column
FIRST_GLYPHS = bytes(GLYPH_HEIGHT) + bytes.fromhex("00007e81a58181bd9981817e00000000")  # a blank and a smiley


@functools.cache
def vga_font(host_packages: Path) -> dict[bytes, str]:
    """The font of the text mode, from the ROM of QEMU's display. The BIOS, GRUB on it, and Linux use it."""
    rom_path = "usr/share/seabios/vgabios-stdvga.bin"
    unpacked = host_packages / "root" / rom_path
    return font_in((unpacked if unpacked.exists() else Path("/", rom_path)).read_bytes())


def font_in(program: bytes) -> dict[bytes, str]:
    """Return the printable ASCII characters by their rows of pixels."""
    glyphs = program[program.index(FIRST_GLYPHS) :]
    return {glyphs[code * GLYPH_HEIGHT : (code + 1) * GLYPH_HEIGHT]: chr(code) for code in range(32, 127)}


def screen_text(picture: Image.Image, font: dict[bytes, str]) -> str:
    """A cell that the font lacks reads as a blank. Lines end without blanks, and the text without empty lines."""
    cell_width = GLYPH_WIDTH + 1 if picture.size == TEXT_MODE_SIZE else GLYPH_WIDTH
    pixels = np.asarray(picture.convert("L"))
    lines = []
    for top in range(0, picture.height - GLYPH_HEIGHT + 1, GLYPH_HEIGHT):
        line = ""
        for left in range(0, picture.width - cell_width + 1, cell_width):
            cell = pixels[top : top + GLYPH_HEIGHT, left : left + GLYPH_WIDTH]
            background = cell[0, -1]  # no printable character has this pixel
            line += font.get(np.packbits(cell != background).tobytes(), " ")
        lines.append(line.rstrip())
    return "\n".join(lines).rstrip()
