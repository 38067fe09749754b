services:
  db-bootstrap:
    image: "${BASE:-sunder-node}"
    entrypoint: [python3, /server.py]
    volumes: ["./server.py:/server.py:ro"]
    expose: [8000]
    environment: {DEFECT: "panics"}
    restart: always
  db2:
    image: "${BASE:-sunder-node}"
    entrypoint: [python3, /server.py]
    volumes: ["./server.py:/server.py:ro"]
    expose: [8000]
    environment: {PRIMARY: "db-bootstrap"}
  db3:
    image: "${BASE:-sunder-node}"
    entrypoint: [python3, /server.py]
    volumes: ["./server.py:/server.py:ro"]
    expose: [8000]
    environment: {PRIMARY: "db-bootstrap"}
