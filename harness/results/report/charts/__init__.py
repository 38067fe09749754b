"""The charts and diagrams of a report."""
