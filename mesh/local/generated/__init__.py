"""The blocking versions of `mesh.local.api`, written by `make unasync`. Do not edit them."""
