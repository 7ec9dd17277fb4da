"""The text of a file that another program has written: a guest's description, a VMDK descriptor or a CSV table."""

import codecs
import math
import re
from typing import Final

_DECLARATION: Final = re.compile(rb"""encoding\s{0,9}=\s{0,9}["']?([\w-]{1,40})""", re.IGNORECASE)
_CODE_PAGE: Final = re.compile(r"cp\d+|iso8859.*|shift_jis.*|euc_.*|gb.*|big5.*|koi8.*|mac-.*")
# Under these labels, Windows writes its own code pages, which have more characters.
_WINDOWS_CODE_PAGES: Final = {
    "shift_jis": "cp932",
    "windows-31j": "cp932",
    "gb2312": "gbk",
    "big5": "cp950",
    "euc-kr": "cp949",
    "tis-620": "cp874",
}
# These formats begin with an ASCII character. In UTF-16 without a byte order mark, one of its bytes is zero.
_UTF_16_BY_ZERO_AT: Final = {0: "utf_16_be", 1: "utf_16_le"}


def decode(content: bytes) -> str:
    """Valid Unicode outranks a declared code page, because an editor that saves as UTF-8 keeps the declaration.

    These files have too few words for statistics, which would even reject valid UTF-8. So the library samples one
    character and no language. Validity then decides, and among valid candidates the library prefers Unicode, and takes
    Latin-1 last. Any bytes are valid in Latin-1.
    """
    from charset_normalizer import from_bytes  # most commands read no such file

    unmarked = _UTF_16_BY_ZERO_AT.get(content.find(b"\0", 0, 2), "utf_8")
    code_page = _code_page_of(content)
    # The library would prefer Latin-1 to a character set of the classic Mac, in which any bytes are valid too.
    last_resort = code_page if code_page.startswith("mac-") else "latin_1"
    matches = from_bytes(
        content,
        cp_isolation=["utf_32", "utf_16", unmarked, code_page, last_resort],
        preemptive_behaviour=False,
        steps=1,
        chunk_size=1,
        threshold=math.inf,
        language_threshold=math.inf,
    )
    return str(matches[0])


def _code_page_of(content: bytes) -> str:
    """Return the code page that the file declares, or else that of Windows in western languages."""
    declaration = _DECLARATION.search(content)
    label = declaration[1].decode().lower() if declaration else ""
    try:
        codec = codecs.lookup(_WINDOWS_CODE_PAGES.get(label, label)).name
    except LookupError:
        return "cp1252"
    return codec if _CODE_PAGE.fullmatch(codec) else "cp1252"
