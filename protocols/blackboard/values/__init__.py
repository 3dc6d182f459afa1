"""How ops read as values, and who may write them."""
