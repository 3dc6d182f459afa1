import pytest

from mesh import Refused


def refusal(act, *arguments, **named):
    with pytest.raises(Refused) as caught:
        act(*arguments, **named)
    return caught.value


def kind(act, *arguments, **named):
    return refusal(act, *arguments, **named).kind
