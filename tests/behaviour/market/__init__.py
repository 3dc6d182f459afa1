"""Quotes, standing prices, feedback and the records of agents."""
