"""The page in a real headless Chromium, on real peers."""
