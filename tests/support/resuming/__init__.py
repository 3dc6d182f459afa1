"""Long runs of pytest that go on where they were stopped."""
