"""Which worker gets which task, and what a task waits for before it joins its queue."""
