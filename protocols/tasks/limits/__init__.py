"""The limits that hold tasks back: budgets, rate limits, the cache and schedules."""
