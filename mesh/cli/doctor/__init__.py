"""The checks of `mesh doctor`, which cover this machine, the mesh folder and its peers."""
