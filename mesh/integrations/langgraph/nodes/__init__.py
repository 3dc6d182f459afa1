"""Makes what a node does durable: model requests, tools, tasks, subgraphs and interrupts."""
