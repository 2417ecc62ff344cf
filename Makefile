# One command each: `make demo` shows it, `make test` checks it, `make test-all` takes longer.
# PIP_ARGS is handed to pip, for an index of one's own or a CPU-only build of torch (see README).

NEW_ENOUGH := -c 'import sys; sys.exit(sys.version_info < (3, 11))'
PYTHON ?= $(shell for python in python3 python3.13 python3.12 python3.11; do \
	$$python $(NEW_ENOUGH) 2>/dev/null && echo $$python && break; done)
VENV := .venv
BIN := $(VENV)/bin
PROGRAM := $(VENV)/.program
INSTALLED := $(VENV)/.installed
TRAINERS := $(VENV)/.trainers
WINE := $(VENV)/wine
MYPY_CACHE_DIR ?= .mypy_cache
WITH_UV = PATH="$(abspath $(BIN)):$$PATH"
JAVASCRIPT_TOOLS := .ci/javascript/node_modules/.package-lock.json
INSTALLER = $(BIN)/python -m pip install --disable-pip-version-check
# What builds a package is locked too. For that, older releases of pip read the first variable, and newer ones the second.
LOCKED_BUILD := PIP_CONSTRAINT="$$PIP_CONSTRAINT constraints.txt" PIP_BUILD_CONSTRAINT=constraints.txt \
	UV_BUILD_CONSTRAINT=constraints.txt
INSTALL = $(LOCKED_BUILD) $(INSTALLER) $(PIP_ARGS) --quiet --constraint constraints.txt

# The tests start many daemons: none of them should have to compile itself.
unexport PYTHONDONTWRITEBYTECODE

# The seed also decides the order of Python's sets.
export TESTS_SEED ?= 0
PYTEST = PYTHONHASHSEED=$(TESTS_SEED) $(BIN)/python -m pytest $(PYTEST_ARGS)
# Three workers fill two cores, because tests of real daemons often wait.
WORKERS := -n 3 --dist loadgroup -rsfE
# tests/tiers/stages.py says which cases they have.
STAGES := $(addprefix test-,long slow chaos attacks examples benchmarks older-releases cuda)
HALVES := test-half-1 test-half-2

.PHONY: install install-dev install-all wheel demo test test-all $(STAGES) $(HALVES) test-wine times \
	installer lock other-types lint types javascript reference site check-python check-mac clean

# A file with which others install gossipd.
wheel: check-python
	$(LOCKED_BUILD) $(PYTHON) -m pip wheel $(PIP_ARGS) --quiet --disable-pip-version-check --no-deps --wheel-dir dist .
	@ls dist/gossipd-*.whl

# The same for Windows, with Python in it. It is built on Linux, with micromamba and NSIS.
installer: wheel $(PROGRAM) $(BIN)/uv
	$(WITH_UV) $(BIN)/python -m deploy.windows.build $(INSTALLER_ARGS)

# Writes constraints.txt. It installs no more than uv, because the old file may contradict pyproject.toml.
lock: | $(BIN)/uv
	$(WITH_UV) $(BIN)/python -m deploy.renew_lock $(LOCK_ARGS)

# Only what users need.
install: $(PROGRAM)

# What `make test` needs, and what `make test-all` needs.
install-dev: $(INSTALLED)
install-all: $(TRAINERS)

demo: $(PROGRAM)
	$(BIN)/gossipd demo

# Two halves beside each other. Each worker of xdist would import all tests, and send every result.
test: $(INSTALLED)
	$(MAKE) --no-print-directory --jobs 3 --keep-going lint $(HALVES)

$(HALVES): test-half-%: $(INSTALLED)
	$(PYTEST) --stage=quick --half $*

lint: $(INSTALLED)
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .

# Not a part of `make test`, because its first run takes a minute or two.
types: $(INSTALLED)
	$(BIN)/mypy

# The benchmarks are for Linux only.
SOURCE := $(addprefix -p ,cli daemon gossipd gossipd_study learner overlay deploy.windows)
other-types: $(INSTALLED)
	$(BIN)/mypy --platform win32 --cache-dir $(MYPY_CACHE_DIR)/win32 $(SOURCE)
	$(BIN)/mypy --platform darwin --cache-dir $(MYPY_CACHE_DIR)/darwin $(SOURCE)

# Lint and type checks. They need Node.js, which `make test` does not.
javascript: $(JAVASCRIPT_TOOLS)
	node .ci/javascript/check.js

test-all: $(TRAINERS) test types $(STAGES)

# Without the =, pytest would take `examples` and `benchmarks` for the folders.
$(STAGES): test-%: $(TRAINERS)
	$(PYTEST) $(WORKERS) --stage=$*

# See .ci/wine.
test-wine: $(INSTALLED) $(WINE)/python
	$(PYTEST) -n 2 -rsfE --stage=wine tests/windows

# Measures the cases in TESTS, whose times decide their stages.
TESTS := tests
times: $(TRAINERS)
	$(PYTEST) $(WORKERS) --record-times $(TESTS)

# The reference in docs/, from the code.
reference: $(INSTALLED)
	$(BIN)/python -m docs.programs.generate

# The documentation as a website, in build/site.
site: $(TRAINERS)
	$(BIN)/sphinx-build --fail-on-warning --quiet docs build/site

# An environment that exists keeps its Python: making it again with another one would mix the two.
$(BIN)/pip: | check-python check-mac
	$(PYTHON) -m venv $(VENV)

$(PROGRAM): pyproject.toml constraints.txt | $(BIN)/pip
	@echo "installing into $(VENV): a minute or two"
	$(INSTALL) --editable .
	touch $(PROGRAM)

$(INSTALLED): $(PROGRAM)
	$(INSTALL) --editable ".[dev]"
	touch $(INSTALLED)

$(TRAINERS): $(INSTALLED)
	$(INSTALL) --editable ".[dev,trainers,browser,docs]"
	touch $(TRAINERS)

$(BIN)/uv: | $(BIN)/pip
	$(INSTALL) uv

$(WINE)/python: pyproject.toml constraints.txt .ci/wine tests/windows/wine_gaps.py | $(BIN)/uv
	rm -rf $(WINE)
	$(WITH_UV) .ci/wine $(WINE)

$(JAVASCRIPT_TOOLS): .ci/javascript/package-lock.json
	cd .ci/javascript && npm ci --ignore-scripts --no-audit --no-fund --prefer-offline

check-python:
	@test -n "$(PYTHON)" && $(PYTHON) $(NEW_ENOUGH) || \
	{ echo "gossipd needs Python 3.11 or newer; name one with: make PYTHON=/path/to/python3.11" >&2; exit 1; }

# pip would only say that it finds no such version of torch. It asks Python, which may be Intel's.
SUPPORTED_MAC := -c 'import platform, sys; version, _, machine = platform.mac_ver(); \
	sys.exit(version != "" and (machine != "arm64" or int(version.split(".")[0]) < 14))'
check-mac: check-python
	@$(PYTHON) $(SUPPORTED_MAC) || { echo "PyTorch needs a Mac with Apple silicon (M1 or later)," \
	"macOS 14 or newer, and a Python for arm64; see docs/operation/systems.md" >&2; exit 1; }

clean:
	rm -rf $(VENV) build *.egg-info .pytest_cache .mypy_cache .ruff_cache .hypothesis
	rm -rf .ci/javascript/node_modules
