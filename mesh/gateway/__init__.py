"""The HTTP gateway (an extra). It keeps no state, and leaves all permissions to the peers."""
