import pytest

from tests.verification.tidy.unasync import SOURCES, target_of, unasynced


@pytest.mark.parametrize("source", SOURCES)
def test_a_module_for_callers_that_wait_is_that_for_coroutines(source):
    assert target_of(source).read_text(encoding="utf-8") == unasynced(source), "run `make unasync`"
