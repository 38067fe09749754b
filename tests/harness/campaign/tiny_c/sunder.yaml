name: tiny
build: cc -O1 -o server server.c $(cat defects)
client: client.py
files: [server]
command: ./server $DATA
port: 8000
nodes: 1
timing: {election: 100ms}
defaults: {world: lockstep, time: 2s, rate: 50}
