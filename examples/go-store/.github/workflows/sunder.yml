name: sunder
on:
  pull_request:
  schedule: [{cron: "0 1 * * *"}]
  workflow_dispatch:
permissions: {contents: read}
concurrency:
  group: sunder-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}
jobs:
  sunder:
    runs-on: ubuntu-24.04
    timeout-minutes: 360   # the most that GitHub allows: keep the budget in sunder.yaml at 5h or less
    steps:
      - uses: actions/checkout@v7
        with: {fetch-depth: 0, persist-credentials: false}   # sunder builds earlier commits, to find the guilty one
      - uses: actions/setup-go@v7
        with: {go-version-file: go.mod}
      - uses: actions/setup-python@v7
        with: {python-version: "3.14"}
      - run: pip install .github/sunder_db-*.whl   # add the packages that your client needs
      - run: sudo sysctl -w kernel.apparmor_restrict_unprivileged_userns=0   # for lockstep

      # If your database does not run in lockstep, write `--world docker` in both campaigns.
      # The exit code 2 fails too. It means that too little was proved, for example because no write succeeds any more.
      - if: github.event_name == 'pull_request'
        timeout-minutes: 340
        run: sunder campaign --world lockstep --since "origin/$GITHUB_BASE_REF"

      # The pages and the failed runs have one cache, and the log another. The log alone knows all open failures, and the trend.
      - if: github.event_name != 'pull_request'
        uses: actions/cache/restore@v6
        with: {path: runs, key: "sunder-${{ github.run_id }}-${{ github.run_attempt }}", restore-keys: sunder-}
      - if: github.event_name != 'pull_request'
        uses: actions/cache/restore@v6
        with: {path: runs/*/log.sqlite, key: "log-sunder-${{ github.run_id }}-${{ github.run_attempt }}", restore-keys: log-sunder-}
      - if: github.event_name != 'pull_request'
        timeout-minutes: 340   # leaves time to keep the results
        run: sunder campaign --world lockstep
        env:
          SUNDER_WEBHOOK: ${{ secrets.SUNDER_WEBHOOK }}   # optional: the URL that gets the summary

      # Leaves only the pages and the failed runs. Above this size, the oldest go too, but never the last run of an open failure.
      - if: always()
        run: sunder prune --keep 0 --disk 100MB --yes
      - if: always() && github.event_name != 'pull_request'
        uses: actions/cache/save@v6
        with: {path: runs/*/log.sqlite, key: "log-sunder-${{ github.run_id }}-${{ github.run_attempt }}"}
      - if: always() && github.event_name != 'pull_request'
        uses: actions/cache/save@v6
        with: {path: runs, key: "sunder-${{ github.run_id }}-${{ github.run_attempt }}"}

      - if: always()
        run: find runs -maxdepth 2 -name summary.md -newer .git/HEAD -exec cat {} + >> "$GITHUB_STEP_SUMMARY"
      - if: always()
        uses: actions/upload-artifact@v7
        with:
          name: sunder-${{ github.run_attempt }}
          path: |   # the action would follow each link `latest`, and upload its run twice
            runs
            !runs/*/log.sqlite*
            !runs/**/latest
          retention-days: 14
