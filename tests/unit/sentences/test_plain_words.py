"""The counts of a refusal become a sentence."""

from fleet.placement.explain.explanation import refusal_counts
from fleet.sentences.plain_words import in_plain_words


def test_each_missing_feature_is_named():
    counts = refusal_counts({"features": {"no_device": 2, "no_tpm": 1}, "region": {"other_region": 1}}, ())

    assert in_plain_words(f"0 of 4 nodes fit: {counts}") == (
        "no node fits: 2 lack its disk bus, network card or devices for Windows, "
        "1 lacks swtpm or its helper sf-tpm and 1 is outside the region"
    )
