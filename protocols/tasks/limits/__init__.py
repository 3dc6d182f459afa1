"""What holds tasks back: budgets, rate limits, the cache and schedules."""
