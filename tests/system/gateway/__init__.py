"""The HTTP gateway, with real peers."""
