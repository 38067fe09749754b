"""The databases that come with sunder. Each is written like a user's database, with the public API."""
