services:
  db1:
    image: "${BASE:-sunder-node}"
    entrypoint: [python3, /server.py]
    volumes: ["./server.py:/server.py:ro"]
    expose: [8000]
    environment: {DEFECT: "hangs-in-recovery"}
  client:
    image: "${BASE:-sunder-node}"
    entrypoint: [bash, /setup.sh]
    volumes: ["./setup.sh:/setup.sh:ro", "./template:/opt/antithesis/test/v1/main:ro"]
