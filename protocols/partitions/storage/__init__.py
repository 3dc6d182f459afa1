"""The store that holds a peer's partitions: its interface, its layout and its writes."""
