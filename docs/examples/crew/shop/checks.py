"""A test for each bug. `python checks.py NAME` runs one, and `python checks.py` runs all."""

import sys

import till

TEA, BUNS = ("tea", 250, 1), ("bun", 85, 3)
CASES = {
    "count": (lambda: till.total([BUNS]), 255),
    "discount": (lambda: till.total([TEA], discount=50), 200),
    "cents": (lambda: till.price(505), "5.05"),
    "receipt": (lambda: till.receipt([TEA, BUNS]), "1 x tea\n3 x bun\ntotal 5.05"),
}

for name in sys.argv[1:] or CASES:
    run, expected = CASES[name]
    if (found := run()) != expected:
        sys.exit(f"{name}: expected {expected!r}, but got {found!r}")
    print(f"{name}: ok")
