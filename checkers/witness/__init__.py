"""Explains an anomaly: finds the few operations that prove it, and the first damage."""
