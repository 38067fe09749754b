# The common server, which logs $LINE during the load. $BEFORE and $AFTER surround its command.
services:
  db1:
    image: "${BASE:-sunder-node}"
    init: true
    entrypoint: [bash, -c, "${BEFORE:-} python3 /case/node.py ${AFTER:-}"]
    environment: {LINE: "${LINE:-}", THEN: "${THEN:-}", DEFECT: "${DEFECT:-}"}
    volumes: [".:/case:ro"]
    expose: [8000]
