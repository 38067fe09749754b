services:
  counter1: {build: {context: ., args: {PYTHON: "${PYTHON:-python:3-slim}"}}}
  counter2: {build: {context: ., args: {PYTHON: "${PYTHON:-python:3-slim}"}}}
