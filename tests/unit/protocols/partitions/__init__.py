"""The partitions, without a core around them."""
