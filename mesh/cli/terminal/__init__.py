"""What all commands share: options, output, interrupts and the way to their mesh."""
