ARG BASE

FROM $BASE AS server
COPY server.py /
ENTRYPOINT ["python3", "/server.py"]

FROM $BASE AS client
RUN python3 -c "import antithesis" 2>/dev/null || pip install antithesis
COPY numbers /opt/antithesis/test/v1/numbers
ENTRYPOINT ["python3", "/opt/antithesis/test/v1/numbers/helper_numbers.py"]
