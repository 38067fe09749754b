# Everything that CI leaves out (docs/reference/tests.md). A job may take six hours, so each part has its own.
name: Night

on:
  schedule:
    - cron: "17 1 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency: night

jobs:
  night:
    name: ${{ matrix.part }}
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    strategy:
      fail-fast: false
      matrix:
        part: # NIGHT in .ci/parts.py
          - random-settings
          - fresh-examples
          - fooling
          - simulation
          - ssh
          - cloudnative-pg
          - kubernetes
          - published-bugs
          - databases
          - tutorial
          - more-containers
          - more-alone
          - repeats
          - suites
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
          persist-credentials: false
      - run: .github/in-debian .ci/night ${{ matrix.part }}
        timeout-minutes: 350 # leaves time to keep the logs
      - name: Show the summary
        if: always()
        run: find build/nights -maxdepth 2 -name summary.md -exec cat {} + >> "$GITHUB_STEP_SUMMARY"
      - name: Keep the logs
        if: always()
        uses: actions/upload-artifact@v6
        with:
          name: ${{ matrix.part }}-${{ github.run_attempt }}
          path: |
            build/nights/*/*.log
            build/nights/*/summary.md
          retention-days: 14
