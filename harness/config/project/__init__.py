"""`sunder.yaml`, the file that describes the database in a user's repository (docs/reference/sunder-yaml.md).

The file is a plugin without Python. `place.py` finds it, `file.py` reads it, and `database.py` makes the class that the user
would otherwise write. So the core and the worlds do not know the file. `../loading.py` decides when a command uses it.
"""
