"""Rewords stored messages for a person, such as why a move waits. They name stages and counters."""

import re
from collections import Counter
from typing import Final

from fleet.model.capacity.resources import amount_text
from fleet.placement.explain.ruled_out import listed, predicate, stage_words

_TENANT_CODE: Final = re.compile(r"\b[a-z]+(?:_[a-z]+)+; (?=0 of \d|the |node )")
_COUNTS: Final = re.compile(r"\b0 of (\d+) nodes fit: ([^;\n]*)")
_COUNT: Final = re.compile(r"(\d+) (\w+)(?: \((.*)\))?")
_LACKING: Final = re.compile(r"(\d+) ((?:without|too old) .*)")  # stored(0.5.0): its summaries say "too old"
_OUTER_COMMA: Final = re.compile(r", (?=\d)(?![^(]*\))")
_FIGURES: Final = re.compile(r"([\w/.-]+) \(limit (\d+), used (\d+), requested (\d+)\)")
_BARE_CODE: Final = re.compile(r"[a-z]+(?:_[a-z]+)+")
_INELIGIBLE: Final = re.compile(r" is not eligible: \w+ \((.*?)\)(?:, at stage \w+)?(?=;|$)")
_FAILS_STAGE: Final = re.compile(r"^(node \S+) fails \w+: ")


def summary_in_words(summary: str) -> str:
    """For the end of a sentence that names the refusal already. A bare code would only repeat it."""
    if _BARE_CODE.fullmatch(summary):
        return ""
    summary = _INELIGIBLE.sub(r" cannot take it: \1", in_plain_words(summary))
    return _FAILS_STAGE.sub(r"\1 cannot take it: ", summary)


def in_plain_words(text: str) -> str:
    text = _TENANT_CODE.sub("", text)
    text = _COUNTS.sub(_none_fits, text)
    text = _FIGURES.sub(_over_limit, text)
    return text.replace("the cluster's unclaimed side", "the cluster outside the claims")


def _none_fits(match: re.Match[str]) -> str:
    totals: Counter[str] = Counter()
    in_words_already = []
    for part in _OUTER_COMMA.split(match[2]):
        lacking = _LACKING.fullmatch(part)
        if lacking is not None:
            totals[lacking[2]] += int(lacking[1])
            continue
        counted = _COUNT.fullmatch(part)
        if counted is None:
            in_words_already.append(part)
            continue
        count, stage, detail = counted.groups()
        which = f" ({detail})" if detail and not stage.startswith("sufficient_") else ""
        totals[stage_words(stage) + which] += int(count)
    clauses = [f"{count} {predicate(words, count)}" for words, count in totals.items()]
    return f"no node fits: {listed(clauses + in_words_already)}"


def _over_limit(match: re.Match[str]) -> str:
    resource, limit, used, requested = match.groups()
    needed = amount_text(int(requested), resource)
    if int(used) > int(limit) or int(limit) == 0:
        return f"the request needs {needed}, with {used} in use and {limit} allowed"
    return f"the request needs {needed}, with {int(limit) - int(used)} of {limit} free"
