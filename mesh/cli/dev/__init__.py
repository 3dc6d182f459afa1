"""`mesh dev`, which runs a mesh, its servers and the user's changing code in one terminal."""
