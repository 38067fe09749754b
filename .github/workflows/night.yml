# Everything that CI leaves out (docs/reference/tests.md).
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
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: .github/in-debian timeout 5h .ci/night
        timeout-minutes: 350 # leaves time to keep the logs
      - name: Show the summary
        if: always()
        run: find build/ci -maxdepth 2 -name summary.md -exec cat {} + >> "$GITHUB_STEP_SUMMARY"
      - name: Keep the logs
        if: always()
        uses: actions/upload-artifact@v7
        with:
          name: night-${{ github.run_attempt }}
          path: |
            build/ci/*/*.log
            build/ci/*/summary.md
          retention-days: 14
