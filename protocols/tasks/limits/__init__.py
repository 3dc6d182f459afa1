"""The limits that hold tasks back: budgets, rate limits and the cache."""
