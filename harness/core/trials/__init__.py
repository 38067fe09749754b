"""Short runs without faults that find out what a database and its client can do."""
