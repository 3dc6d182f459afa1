"""The parts of a crew that need no mesh."""
