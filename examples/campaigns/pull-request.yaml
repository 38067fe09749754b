# The campaign that tests a pull request: `sunder campaign examples/campaigns/pull-request.yaml --since origin/main --budget 5m` (docs/guides/nightly.md).

parts:
  - presets: standard
    seeds: 2
