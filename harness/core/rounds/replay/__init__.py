"""A kind of round."""
