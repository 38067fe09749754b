"""The built-in Dynamo store as a database under test. The store itself is in `store/`."""
