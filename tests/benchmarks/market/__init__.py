"""Real models compete for labelled tasks, in the market and under other routers."""
