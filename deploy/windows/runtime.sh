#!/usr/bin/env bash
# Lays out Python for Windows with packages, on Linux. It needs micromamba and uv, and no Wine.
#     runtime.sh FOLDER GROUP,… [WHEEL]
# The groups are those of deploy/lock.py. Every package but PyTorch must have its locked hash.
set -euo pipefail
folder=$(realpath -m "${1:?name a new folder}")
groups=${2:?name groups of the lock, such as core,privacy}
wheel=${3:-}
root=$(dirname "$0")/../..
locked=$(python3 "$root/deploy/lock.py" ${groups//,/ })

micromamba create --quiet --yes --always-copy --prefix "$folder" --platform win-64 \
    --override-channels --channel conda-forge python=3.11
# micromamba has put pip and its dependencies where Linux has them. On Windows, lib would hide Lib.
rm -rf "${folder:?}"/{lib,bin} "$folder"/conda-meta/{pip,setuptools,wheel,packaging}-*.json

# pip would choose the dependencies of Linux, with CUDA.
packages=$folder/Lib/site-packages
install() {
    uv pip install --quiet --python-platform windows --python-version 3.11 --link-mode copy \
        --only-binary :all: --constraint "$root/constraints.txt" --target "$packages" "$@"
}
install --require-hashes --no-deps --requirement - <<<"$locked"
install --no-deps torch torchvision
if [ -n "$wheel" ]; then
    install --no-index "$wheel"  # fails if the lock lacks a dependency
fi
rm -rf "${packages:?}/bin"  # launchers for Linux
