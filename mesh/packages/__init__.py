"""How `mesh` finds its own modules, and how it lives beside other Python packages."""
