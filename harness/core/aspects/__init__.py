"""The optional parts of `sunder.Database`, one topic in each file. A user's class inherits all of them."""
