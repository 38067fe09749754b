"""`sunder serve`: runs and campaigns in a web browser."""

PROVIDES = {"command": {"serve": "command:serve"}}
