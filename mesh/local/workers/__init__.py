"""What other code needs to know about worker processes, without importing `mesh.agent`."""
