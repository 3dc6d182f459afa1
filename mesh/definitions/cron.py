"""When a cron expression is due: calendar arithmetic, which reads no clock.

cronsim does the arithmetic. This module adds the spellings that it lacks, and applies its rule for
daylight saving time to expressions with seconds too. Imports are made at first use, so that a peer
without schedules pays nothing.

Any peer may become the leader of a schedule, so the cron parser (`cronsim`) and the time zone data
are regular dependencies, not an optional extra. A time zone's file is the only thing that the core
reads from disk by itself.
"""

import re

NICKNAMES = {
    "@hourly": "0 * * * *", "@daily": "0 0 * * *", "@midnight": "0 0 * * *",
    "@weekly": "0 0 * * 0", "@monthly": "0 0 1 * *", "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
}  # fmt: skip
WEEKDAYS = ("SUN", "MON", "TUE", "WED", "THU", "FRI", "SAT")
_WEEKDAY = "|".join((*WEEKDAYS, "[0-7]"))


def next_after(cron: str, zone: str, second: int) -> int:
    """The first time after this one, both in seconds since 1970.

    Raises:
        ValueError: it is no cron expression or no time zone, or it is never due.
    """
    from datetime import datetime
    from zoneinfo import ZoneInfo

    from cronsim import CronSim, CronSimError

    try:
        place = ZoneInfo(zone)
    except (KeyError, ValueError, OSError):
        raise ValueError(
            f"{zone!r} is not a known time zone: write one like Europe/Berlin or UTC"
        ) from None
    try:
        fields = _fields(cron)
        # cronsim handles a change of the clocks only for five fields. So it finds the minutes,
        # from the current one on, and the seconds are added here.
        start = datetime.fromtimestamp(second - 60, place)
        seconds = sorted(CronSim(" ".join(fields), start).seconds)
        for minute in CronSim(" ".join(fields[1:]), start):
            begins = int(minute.timestamp())
            # In the hour that a night has twice, the first one may lie behind.
            for offset in seconds:
                if begins + offset > second:
                    return begins + offset
    except (CronSimError, ValueError) as error:
        raise ValueError(
            f"{cron!r} is not a valid cron expression ({str(error).lower()}): write minute, hour, "
            'day of month, month and day of week, such as "0 8 * * 1-5"'
        ) from None
    raise ValueError(f"{cron!r} is never due, because no date matches this cron expression")


def _fields(cron: str) -> list[str]:
    """The six fields of an expression, seconds first, as cronsim reads them."""
    fields = NICKNAMES.get(cron.strip().lower(), cron).upper().split()
    if len(fields) == 5:
        fields.insert(0, "0")
    if len(fields) != 6:
        raise ValueError("wrong number of fields")
    for day in (3, 5):
        fields[day] = "*" if fields[day] == "?" else fields[day]
    fields[5] = ",".join(map(_weekdays, fields[5].split(",")))
    return fields


def _weekdays(term: str) -> str:
    """Spells out a range that passes the end of the week, such as ``FRI-MON``."""
    found = re.fullmatch(rf"({_WEEKDAY})-({_WEEKDAY})(?:/([1-9]))?", term)
    if found is None:
        return term
    first, last = (
        WEEKDAYS.index(day) if day in WEEKDAYS else int(day) for day in found.group(1, 2)
    )
    if first <= last:
        return term
    return ",".join(str(day % 7) for day in range(first, last + 8, int(found[3] or 1)))
