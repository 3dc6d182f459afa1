"""A recorded run that has counted answers under the rules of 200ed6fa."""
