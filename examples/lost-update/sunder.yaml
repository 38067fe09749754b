name: counters
client: client.py
compose: compose.yaml

defaults: {world: lockstep, nemesis: none}
