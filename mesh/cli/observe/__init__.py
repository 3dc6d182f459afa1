"""The commands that show what a mesh is doing."""
