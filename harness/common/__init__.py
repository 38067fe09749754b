"""What all layers use: errors, options, random numbers, the terminal, temporary folders and child processes."""
