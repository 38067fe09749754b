# The checks that every commit must pass (docs/reference/tests.md).
name: CI

on:
  pull_request:
  push:
    branches: [main]

permissions:
  contents: read

concurrency:
  group: ci-${{ github.event.pull_request.number || github.sha }}
  cancel-in-progress: true

jobs:
  run:
    runs-on: ubuntu-24.04
    timeout-minutes: 75 # a new machine first downloads everything, and builds the images
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: .github/in-debian .ci/run
