name: sunder
on:
  pull_request:
  schedule: [{cron: "0 1 * * *"}]
  workflow_dispatch:
jobs:
  sunder:
    runs-on: ubuntu-latest
    timeout-minutes: 150
    steps:
      - uses: actions/checkout@v4
        with: {fetch-depth: 0}   # sunder builds earlier commits
      - uses: actions/setup-go@v5
        with: {go-version-file: go.mod}
      - uses: actions/setup-python@v5
        with: {python-version: "3.11"}
      - run: pip install "git+$SUNDER" && sunder image
        env: {SUNDER: "${{ vars.SUNDER_REPOSITORY }}"}   # the address from which you cloned sunder
      - run: sudo sysctl -w kernel.apparmor_restrict_unprivileged_userns=0   # for lockstep

      # The exit code 2 fails too. It means that too little was proved, for example because no write succeeds any more.
      - if: github.event_name == 'pull_request'
        run: sunder campaign --since "origin/$GITHUB_BASE_REF"

      - if: github.event_name != 'pull_request'
        uses: actions/cache/restore@v4   # without the earlier campaigns, every bug looks new
        with: {path: runs, key: "campaigns-${{ github.run_id }}", restore-keys: campaigns-}
      - if: github.event_name != 'pull_request'
        run: sunder campaign
      - if: always() && github.event_name != 'pull_request'
        uses: actions/cache/save@v4
        with: {path: runs, key: "campaigns-${{ github.run_id }}"}

      - if: always()
        run: cat runs/*/summary.md >> "$GITHUB_STEP_SUMMARY"
      - if: always()
        uses: actions/upload-artifact@v4
        with: {name: sunder, path: runs}
