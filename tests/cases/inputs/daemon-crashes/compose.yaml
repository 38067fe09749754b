services:
  db:
    image: "${BASE:-sunder-node}"
    entrypoint: [bash, -c, "python3 /case/daemon.py; sleep infinity"]
    environment: {WRITES_MAX: "${WRITES_MAX:-0}"}
    volumes: [".:/case:ro"]
