ARG PYTHON=python:3-slim
FROM $PYTHON
COPY server.py /
ENTRYPOINT ["python3", "-u", "/server.py"]
