"""What identifies a lambda, which has no name: the names, constants and operators in its code.

Only the names are the same under every Python. Compilers differ in which constants they fold, and
in whether a comprehension is a function of its own.
"""

import dis
import re
from functools import lru_cache
from types import CodeType

CODES_REMEMBERED = 1024
_TELLING = ("LOAD_CONST", "LOAD_SMALL_INT", "RETURN_CONST", "BINARY_OP", "COMPARE_OP")
_SIMPLE = re.compile(
    r"RESUME|NOP|EXTENDED_ARG|COPY_FREE_VARS|PUSH_NULL|PRECALL|KW_NAMES|CALL(_KW|_FUNCTION_EX)?"
    r"|LOAD_(CONST|SMALL_INT|GLOBAL|DEREF|ATTR|METHOD|FAST\w*)|RETURN_(VALUE|CONST)"
    r"|BINARY_(OP|SUBSCR)|BUILD_(LIST|TUPLE|STRING)|FORMAT_(VALUE|SIMPLE)"
)


@lru_cache(CODES_REMEMBERED)
def tokens_of(code: CodeType) -> tuple[str, ...]:
    """The names, constants and operators, as this Python has compiled them."""
    instructions = list(dis.get_instructions(code))
    variables = dict.fromkeys(each.argval for each in instructions if each.opname == "LOAD_DEREF")
    tokens = {*code.co_names, ",".join(variables)}
    for instruction in instructions:
        value = instruction.argval
        if isinstance(value, CodeType):
            tokens.update(tokens_of(value))
        elif instruction.opname in _TELLING and instruction.opname.endswith("_OP"):
            tokens.add(instruction.argrepr.removeprefix("bool(").removesuffix(")"))
        elif instruction.opname in _TELLING and isinstance(value, str | int | float):
            tokens.add(repr(value))
    return tuple(sorted(tokens - {"[]", ""}))


@lru_cache(CODES_REMEMBERED)
def names_of(code: CodeType) -> tuple[str, ...]:
    """The globals and attributes that it uses."""
    inner = [names_of(each) for each in code.co_consts if isinstance(each, CodeType)]
    return tuple(sorted(set(code.co_names).union(*inner)))


@lru_cache(CODES_REMEMBERED)
def is_simple(code: CodeType) -> bool:
    """Whether it only has calls and arithmetic, whose tokens are equal in Python 3.11 to 3.14."""
    return all(
        _SIMPLE.fullmatch(each.opname) and not isinstance(each.argval, slice)
        for each in dis.get_instructions(code)
    )
