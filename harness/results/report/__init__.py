"""The report of a run: one HTML file with the verdict, its witness, and everything that happened."""
