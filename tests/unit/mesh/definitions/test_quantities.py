"""Dollars and sizes as people read them."""

import pytest

from mesh.definitions.quantities import amounts_text, size_text, usd_text


@pytest.mark.parametrize(
    ("usd", "text"),
    [
        (0, "$0.00"), (1e-9, "$0.000000001"), (0.000042, "$0.000042"), (0.012345, "$0.0123"),
        (0.1 + 0.2, "$0.30"), (0.125, "$0.125"), (0.9999, "$1.00"), (1234.5, "$1,234.50"),
        (-0.5, "-$0.50"), (float("inf"), "$inf"),
    ],
)  # fmt: skip
def test_dollars_have_cents_and_are_never_rounded_to_nothing(usd, text):
    assert usd_text(usd) == text


@pytest.mark.parametrize(
    ("count", "text"),
    [
        (0, "0 bytes"), (1, "1 byte"), (1023, "1,023 bytes"), (1024, "1 KiB"), (1536, "1.5 KiB"),
        (2**20 - 1, "1 MiB"), (100 * 2**20, "100 MiB"), (2**30, "1 GiB"), (2**51, "2,048 TiB"),
    ],
)  # fmt: skip
def test_a_size_has_the_largest_unit_that_it_fills(count, text):
    assert size_text(count) == text


def test_a_size_just_over_a_limit_does_not_read_like_it():
    texts = [size_text(count, limit=2048) for count in (2048, 2049, 3072)]
    assert texts == ["2 KiB", "2 KiB (2,049 bytes)", "3 KiB"]


def test_amounts_name_their_units():
    amounts = {"tokens": 20_000, "usd": 1, "calls": 1, "seconds": 0.25}
    assert amounts_text(amounts) == "20,000 tokens, $1.00, 1 call, 0.25 seconds"
