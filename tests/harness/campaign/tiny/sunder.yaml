name: tiny
build: echo "DEFECTS = '$(cat defects)'.split()" > built.py
client: store.py
defaults: {world: sim, time: 2s, rate: 50, keys: 3, concurrency: 3}
port: 8000
nodes: 1
