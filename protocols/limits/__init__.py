"""What holds tasks back, and what they cost: budgets, bills, rates, permits and the cache."""
