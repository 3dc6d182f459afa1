"""The shortcut for steps with scalar arguments gives the fingerprints that histories hold."""

from collections.abc import Callable
from functools import partial
from os.path import join
from typing import Annotated, Any

from hypothesis import given
from hypothesis import strategies as st

from mesh import Sensitive
from mesh.agent.fingerprints import of_function

SCALARS = st.none() | st.booleans() | st.integers() | st.floats() | st.text() | st.binary()


async def handler() -> None: ...


def log_in(user: str, password: str = "", *more: Any) -> None: ...


def pay(card: Annotated[str, Sensitive]) -> None: ...


class Shop:
    @staticmethod
    def open(hour: int) -> None: ...


@given(
    st.sampled_from([log_in, pay, Shop.open, join]), st.lists(SCALARS, max_size=4), st.booleans()
)
def test_a_function_has_the_fingerprint_of_its_partial(
    function: Callable[..., Any], args: list[Any], flag: bool
) -> None:
    short = of_function(function, args, {}, handler, flag, is_strict=not flag)
    assert short == of_function(partial(function), args, {}, handler, flag, is_strict=not flag)
