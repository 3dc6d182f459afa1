"""What the mesh's HTTP servers share, and what its HTTP clients share."""
