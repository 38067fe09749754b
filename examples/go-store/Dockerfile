FROM scratch
COPY bin/kv /kv
WORKDIR /data
ENTRYPOINT ["/kv", "/data"]
