"""The parts of bench_yield.py."""
