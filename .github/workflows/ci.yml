# The gate for each change, and everything once a week (CONTRIBUTING.md).
name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * 0"

permissions:
  contents: read

jobs:
  ci:
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ github.event_name == 'schedule' && 240 || 60 }}
    # The tests need Debian's packages, and root for network namespaces, mounts and containers.
    container:
      image: python:3.11-bookworm
      options: --privileged --init --shm-size 4g
    env: # PyTorch without CUDA
      PIP_EXTRA_INDEX_URL: https://download.pytorch.org/whl/cpu
      UV_TORCH_BACKEND: cpu
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # the tests take the releases from the history
          persist-credentials: false
      - uses: actions/setup-node@v5
        with:
          node-version: 22
      - uses: mamba-org/setup-micromamba@v2
      - run: git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - run: .ci/run ${{ github.event_name == 'schedule' && 'full' || '' }}
