"""What the page does that needs no browser."""
