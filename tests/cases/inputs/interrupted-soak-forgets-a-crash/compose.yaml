services:
  db1:
    image: "${BASE:-sunder-node}"
    entrypoint: [python3, /server.py]
    volumes: ["./server.py:/server.py:ro"]
    expose: [8000]
    environment: {DEFECT: "panics"}
    restart: always
