x-server: &server
  image: "${BASE:-sunder-node}"
  entrypoint: [python3, /server.py]
  volumes: ["./server.py:/server.py:ro"]
services:
  db1: {<<: *server, expose: [8000]}
  coordinator: {<<: *server, environment: {DEFECT: "hangs-in-recovery"}}
