# Set-up, tests and demo. `make` alone lists the targets; PYTHON=python3.12 chooses the interpreter of a new .venv.

PYTHON ?= python3
# The build of PyTorch: auto, cpu, cuda, or one such as cu126.
TORCH ?= auto
VENV := .venv
BIN := $(VENV)/bin
# Each of these files marks a finished installation: of cyxnode alone, with pytest, with all developer tools, and with
# further extras.
RUNTIME_READY := $(VENV)/.runtime-ready
PYTEST_READY := $(VENV)/.pytest-ready
READY := $(VENV)/.ready
FINETUNE_READY := $(VENV)/.finetune-ready
LLAMA_READY := $(VENV)/.llama-ready
STUDIO_READY := $(VENV)/.studio-ready
MODELS_READY := $(VENV)/.models-ready
RAY_READY := $(VENV)/.ray-ready
# Third-party programs that some suites run, and the list of their conda-forge packages.
PROGRAMS := $(VENV)/programs
PROGRAM_PACKAGES := tests/conda_packages.txt
# --staged leaves out the closing hints, which the installation of cyxnode itself has printed.
ADD_EXTRAS := $(BIN)/python -P -m cyxnode.install --staged --exact --torch none --extras
# Tests import few modules of their tools, so pip need not compile them all.
ADD_TEST_EXTRAS := PIP_COMPILE=0 $(ADD_EXTRAS)
# The linters and type definitions of the web app. Building the page does not need them.
WEB_READY := web/node_modules/.ready
DENO := cd web && DENO_NO_UPDATE_CHECK=1 DENO_TLS_CA_STORE=$${DENO_TLS_CA_STORE:-mozilla,system} "$(abspath $(BIN))/deno"
ARGS ?=
# The number of test processes. Each suite has a default of its own.
JOBS ?=
# A simulated run follows from its seed only if string hashing is fixed, too.
TEST_VARIABLES := PYTHONHASHSEED=0
PYTEST_OPTIONS := --dist loadfile --no-loadscope-reorder
# Workers lower their priority, so the tests beside them take the lowest too, or they would starve them.
PYTEST := $(TEST_VARIABLES) nice -n 19 $(BIN)/python -m pytest -n $(or $(JOBS),2) $(PYTEST_OPTIONS)
# In a suite, a skip for something that can be installed is a failure. An empty value allows such skips.
REQUIRE_ALL_TESTS ?= 1
RUN_SUITES := $(TEST_VARIABLES) REQUIRE_ALL_TESTS=$(REQUIRE_ALL_TESTS) $(BIN)/python scripts/run_suites.py \
	$(if $(JOBS),--processes $(JOBS)) --pytest-options='$(PYTEST_OPTIONS) $(subst ','\'',$(ARGS))'

# Tests start many processes, and without cached bytecode each would compile every module again.
unexport PYTHONDONTWRITEBYTECODE

.PHONY: help setup setup-core setup-suite setup-programs setup-machines page demo studio test test-quick suite test-all \
	test-bounds mock-cuda test-cluster check static formatted linted typed layered \
	program-rebuilt format bench gpu sim-soak program web-formatted web-linted web-typed mutate-program fuzz clean distclean

help:
	@echo 'make demo       install cyxnode into .venv, then run a whole network and one paid job on this machine'
	@echo 'make studio     install cyxnode with fine-tuning and serving, then open the studio on a network on this machine'
	@echo 'make setup      install cyxnode and the developer tools (TORCH=cpu or TORCH=cuda overrides the build of PyTorch that it chooses)'
	@echo 'make test       the quick tests of the core, and one real, paid job (PACKAGE=scheduler: the unit tests of one package instead)'
	@echo 'make test-quick the quick tests of all packages, with the extras and two small models'
	@echo 'make suite NAME=market  set up and run one suite of longer tests (CONTRIBUTING.md lists them; ARGS="-k cancel" passes options to pytest)'
	@echo 'make test-all   every test and the static checks, as a release needs them'
	@echo 'make mock-cuda  build .venv/cuda, the CUDA build of PyTorch on a mock driver (5 GB)'
	@echo 'make test-bounds  a short real test with the oldest and the newest allowed dependencies (13 GB)'
	@echo 'make test-cluster RPC=URL  deploy to a Solana test cluster and run real nodes on it (KEY=FILE pays instead of the faucet)'
	@echo 'make check      format, lint, types, import contracts, program rebuild, and make test-quick'
	@echo 'bash .ci/run    the gate that each change must pass: make test, the static checks, and the tests of make suite NAME=gate'
	@echo 'make format     rewrite the code in the checked format'
	@echo 'make page       build the web page from web/, if its sources have changed'
	@echo 'make bench      run every script of benchmarks/ that needs no data file'
	@echo 'make gpu        check the GPU of this machine, with a real fine-tuning beside PEFT and a completion; writes build/gpu-report.md'
	@echo 'make sim-soak   all soak tests, then new seeds until one fails (SOAK="--peers 50 --faults harsh" sets the options)'
	@echo 'make fuzz       fuzz the decoders of untrusted input and the operators of captured graphs (FUZZ_SECONDS=60 for each TARGETS="message dns")'
	@echo 'make program    rebuild the Solana escrow program'
	@echo 'make mutate-program  mutation-test the escrow program: removing any of its checks must fail a test'
	@echo 'make clean      remove caches and build outputs (distclean: .venv too)'

setup: $(READY)

ifneq ($(TORCH),auto)
.PHONY: $(RUNTIME_READY)
endif
$(RUNTIME_READY): pyproject.toml constraints.txt
	@command -v "$(PYTHON)" >/dev/null || { echo 'error: $(PYTHON) was not found (fix: install Python 3.11 to 3.14)' >&2; exit 2; }
	"$(PYTHON)" install.py --venv $(VENV) $(if $(filter file,$(origin PYTHON)),,--python "$(PYTHON)") --editable --exact \
		--torch $(TORCH)
	@touch $@

$(PYTEST_READY): $(RUNTIME_READY)
	$(ADD_TEST_EXTRAS) test
	@touch $@

$(READY): $(RUNTIME_READY)
	$(ADD_TEST_EXTRAS) dev,data,ollama
	@touch $@

$(FINETUNE_READY): $(RUNTIME_READY)
	$(ADD_EXTRAS) finetune
	@touch $@

$(LLAMA_READY): $(RUNTIME_READY)
	$(ADD_EXTRAS) llama
	@touch $@

$(STUDIO_READY): $(RUNTIME_READY)
	$(ADD_EXTRAS) data,finetune,llama
	@touch $@

# Only tests need these: llama.cpp, transformers, references, a real small model from the hub (some tests need it).
$(MODELS_READY): $(READY)
	$(ADD_TEST_EXTRAS) finetune,llama,references,tensorboard,wandb
	PYTHONPATH=tests $(BIN)/python tests/support/models/small_model.py
	@touch $@

$(RAY_READY): $(READY)
	$(ADD_TEST_EXTRAS) ray
	@touch $@

# Without micromamba, or where conda-forge has no build for this machine, the tests that need a program cannot run.
$(PROGRAMS)/.ready: $(PROGRAM_PACKAGES) | $(READY)
	@if command -v micromamba >/dev/null; then rm -rf $(PROGRAMS); \
		micromamba create --yes --quiet --prefix "$(CURDIR)/$(PROGRAMS)" --override-channels --channel conda-forge --file $< \
		&& touch $@ || echo 'could not install $<: the tests that need these programs cannot run'; \
	else echo 'micromamba is missing: the tests that need the programs of $< cannot run'; fi

$(WEB_READY): web/package.json web/deno.lock | $(READY)
	$(DENO) install --quiet --frozen
	@touch $@

page: $(RUNTIME_READY)
	$(BIN)/python -P -m cyxnode.node.status.page.bundle

studio: $(STUDIO_READY)
	@$(BIN)/cyxnode studio --local $(ARGS)

demo: $(RUNTIME_READY)
	@$(BIN)/cyxnode demo $(ARGS)

ifeq ($(origin PACKAGE),command line)
test: tests/unit/$(PACKAGE) $(MODELS_READY) page
	$(PYTEST) -m 'not long and not soak' tests/unit/$(PACKAGE) $(ARGS)
else
test: setup-core
	$(PYTEST) --suite=core $(ARGS)
	@echo 'These were the quick tests of the core, and one paid job. To run the rest:'
	@echo '  make test-quick        the quick tests of all packages'
	@echo '  bash .ci/run           the gate that each change must pass'
	@echo '  make suite NAME=...    one suite of longer tests; CONTRIBUTING.md lists them'
	@echo '  make test-all          everything'
endif

test-quick: $(MODELS_READY) page
	$(PYTEST) -m 'not slow and not long and not soak' $(ARGS)

# WSL exports a variable NAME of its own.
suite: $(RUNTIME_READY)
	@$(RUN_SUITES) $(if $(filter command line,$(origin NAME)),$(NAME))

test-all: $(RUNTIME_READY)
	@$(RUN_SUITES) --all

# The targets that tests/suites.toml names as the set-up of a suite.
setup-core: $(PYTEST_READY)

# A sandbox cannot write bytecode, so it would compile the modules that only workers import at each start.
setup-suite: $(MODELS_READY) page
	scripts/install_system_packages.sh
	$(BIN)/python -m compileall -q executor extensions

setup-programs: setup-suite $(RAY_READY) $(PROGRAMS)/.ready
	PYTHONPATH=tests $(BIN)/python tests/support/programs/vulkan.py

setup-machines:
	scripts/install_system_packages.sh machines

mock-cuda: $(READY)
	$(BIN)/python -P tests/mock_cuda/build.py

test-bounds: $(READY)
	$(BIN)/python scripts/check_bounds.py $(ARGS)

test-cluster: $(READY)
	@$(BIN)/python scripts/check_cluster.py --rpc "$(RPC)" $(if $(KEY),--key "$(KEY)") $(ARGS)

static: formatted linted typed layered web-formatted web-linted web-typed program-rebuilt

formatted: $(READY)
	$(BIN)/ruff format --check .

linted: $(READY)
	$(BIN)/ruff check .

typed: $(READY)
	$(BIN)/mypy

layered: $(READY)
	$(BIN)/lint-imports --no-logo

# The page's types follow from the gateway's routes. Only the checks need them, so they are not committed.
.PHONY: web-types
web-types: $(WEB_READY)
	mkdir -p web/generated && $(BIN)/python -P -m cyxnode.gateway.description >web/generated/openapi.json
	$(DENO) task types

web-linted web-typed: web-types
web-formatted web-linted web-typed: web-%: $(WEB_READY)
	$(DENO) task $*

program-rebuilt: $(READY)
	$(BIN)/python -m cyxnode.ledger.program.build --check

check: static test-quick

format: $(READY) $(WEB_READY)
	$(BIN)/ruff format .
	$(BIN)/ruff check --fix .
	$(DENO) task format

bench: export CYXNODE_UPNP = 0
bench: export DBUS_SYSTEM_BUS_ADDRESS = unix:path=/nonexistent
bench: export DBUS_SESSION_BUS_ADDRESS = unix:path=/nonexistent
bench: $(READY) $(RAY_READY) mock-cuda
	@missed=; for script in $(filter-out %/banking77.py %/editor.py,$(sort $(wildcard benchmarks/*.py))); do \
		echo "== $$script"; $(BIN)/python "$$script" || missed="$$missed $$script"; done; \
		test -z "$$missed" || { echo "missed a target:$$missed"; exit 1; }

gpu: $(FINETUNE_READY) $(LLAMA_READY)
	@$(BIN)/python scripts/check_gpu.py $(ARGS)

# A new range of seeds every time.
SOAK ?= --faults default --fault-rate 3 --cheaters 25%
sim-soak: setup-programs
	$(PYTEST) -m soak --ignore tests/network/test_upnp.py $(ARGS)
	$(PYTEST) -m 'not long and not soak' --hypothesis-profile random --task-seed $(shell date +%s) $(shell grep -rl --include='test_*.py' autojump_clock tests)
	@$(BIN)/cyxnode sim sweep --seeds 1000000 --from $$(($$(date +%s) * 1000)) $(SOAK)

# TARGETS=operations fuzzes the operators of captured graphs instead; see `tests/fuzz/operations_run.py`.
# Each decoder is fuzzed for FUZZ_SECONDS. A crash, which is written to build/fuzz/, or a fuzzer that cannot start fails the run.
FUZZ_SECONDS ?= 30
TARGETS ?= message envelope bundle frames frame_reader gossip answer question blob seeds dns address receipt order proof program tensors accounts \
	transaction rpc_answer member_list greeting enrolment invite
fuzz: $(READY)
	@$(BIN)/python -c 'import atheris' 2>/dev/null || \
		$(ADD_EXTRAS) fuzz
	@set -e; mkdir -p build/fuzz; for target in $(TARGETS); do echo "== $$target"; \
		if [ $$target = operations ]; then PYTHONPATH=tests $(BIN)/python tests/fuzz/operations_run.py; continue; fi; \
		log=build/fuzz/$$target.log; \
		$(BIN)/python tests/fuzz/atheris_run.py $$target $(FUZZ_SECONDS) >$$log 2>&1 && grep 'stat::' $$log \
			|| { tail -n 40 $$log; echo "error: fuzzing $$target failed; see $$log" >&2; exit 1; }; done
	$(BIN)/python scripts/fuzz_operations.py

program: $(READY)
	$(BIN)/python -m cyxnode.ledger.program.build

mutate-program: $(READY)
	$(BIN)/python scripts/mutate_program.py --out benchmarks/results/program_mutants.txt $(ARGS)

clean:
	rm -rf build dist node/status/page/static .pytest_cache .mypy_cache .ruff_cache .import_linter_cache .hypothesis $(RUNTIME_READY)
	find . -path ./$(VENV) -prune -o -name __pycache__ -type d -exec rm -rf {} +

distclean: clean
	rm -rf $(VENV) web/node_modules tests/network/js/node_modules tests/end_to_end/coding_tools/node_modules
