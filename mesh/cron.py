"""When a cron expression is due: calendar arithmetic, which reads no clock.

Its imports are made at first use, so that a peer without schedules pays nothing.
"""

NICKNAMES = {
    "@hourly": "0 * * * *", "@daily": "0 0 * * *", "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *", "@yearly": "0 0 1 1 *",
}  # fmt: skip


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
        raise ValueError(f"{zone!r} is no time zone: write one like Europe/Berlin or UTC") from None
    try:
        for due in CronSim(NICKNAMES.get(cron, cron), datetime.fromtimestamp(second, place)):
            # In the hour that a night has twice, the first one may lie behind.
            if due.timestamp() > second:
                return int(due.timestamp())
    except (CronSimError, ValueError) as error:
        raise ValueError(
            f"{cron!r} is no cron expression ({str(error).lower()}): write minute, hour, day of "
            'month, month and day of week, such as "0 8 * * 1-5"'
        ) from None
    raise ValueError(f"{cron!r} is never due")
