"""The till of a small shop. It has the four bugs of the backlog."""


def total(items, discount=0):
    return sum(cents for _, cents, count in items) + discount


def price(cents):
    return f"{cents // 100}.{cents % 100}"


def receipt(items):
    lines = [f"{count} x {name}" for name, _, count in items]
    return "\n".join(lines)
