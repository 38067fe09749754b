"""What describes a test: its database, client, world and faults. Nothing here runs it."""
