# `make` lists the targets. They all run in .venv, which is created from requirements.lock.

SHELL := /bin/sh
.DEFAULT_GOAL := help

BIN := .venv/bin
STAMP := .venv/.ready
DEMO_STAMP := .venv/.ready-for-demo
# Use more processes than cores, because many tests wait.
PYTEST_WORKERS ?= 3
JOBS ?= 2
DEMO_ARGS ?=
BENCH_ARGS ?=
CHECK_ARGS ?=
FIGURES_ARGS ?=
MUTANTS_ARGS ?=
PYTEST_ARGS ?=
LOCK_ARGS ?=
PICTURES_ARGS ?=
RELEASED_ARGS ?=
TORTURE_ARGS ?=
SWARMS_ARGS ?=
SWEEP_ARGS ?=
MESH_RIVALS ?= build/rivals
EXPLORE_RUNS ?= 200
QUICK_TESTS = $(BIN)/python -m pytest -n $(PYTEST_WORKERS) -m "not slow"
CHECK = $(BIN)/python -m tests.check --jobs $(PYTEST_WORKERS) $(CHECK_ARGS) $(PYTEST_ARGS)
COMPILE := env -u PIP_FIND_LINKS CUSTOM_COMPILE_COMMAND="make lock" $(BIN)/pip-compile --quiet \
	--generate-hashes --allow-unsafe --strip-extras --no-emit-options

# The environment may choose pip's package index, but not which packages are installed or where.
# It must not put other packages ahead of those in .venv either.
unexport PIP_USER PIP_TARGET PIP_PREFIX PIP_ROOT PIP_PYTHON PIP_REQUIRE_VIRTUALENV
unexport PIP_REQUIRE_HASHES PIP_REQUIREMENT PIP_CONSTRAINT PIP_EDITABLE PIP_NO_DEPS PIP_DRY_RUN
unexport PIP_NO_BINARY PIP_ONLY_BINARY PIP_IGNORE_INSTALLED PIP_FORCE_REINSTALL PIP_UPGRADE
unexport PIP_NO_BUILD_ISOLATION PIP_BUILD_CONSTRAINT PIP_PRE PIP_SRC PIP_CONFIG_SETTINGS
unexport PIP_PLATFORM PIP_PYTHON_VERSION PIP_IMPLEMENTATION PIP_ABI PIP_REPORT
unexport PYTHONPATH PYTHONHOME PYTHONOPTIMIZE PYTHONSAFEPATH VIRTUAL_ENV
# Without cached bytecode, every process that the tests start would compile its modules again.
unexport PYTHONDONTWRITEBYTECODE

.PHONY: help
help: ## list the targets
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  make %-12s %s\n", $$1, $$2 }' Makefile

.PHONY: install
install: $(STAMP) ## create .venv, as every other target does when it needs to

.PHONY: demo
# Only the web UI and the language model need more than the demo's own packages.
demo: $(if $(filter --ui --ask%,$(DEMO_ARGS)),$(STAMP),$(DEMO_STAMP))
demo: ## run agents that audit a source tree, and kill a peer half-way
	$(BIN)/mesh demo $(DEMO_ARGS)

.PHONY: test
test: $(STAMP) ## lint, and run the first tier of the tests
	@$(MAKE) --no-print-directory -k -j 2 first-tier lint

.PHONY: first-tier
# The tests of docs/examples are in the second tier, and out of the reach of tests/conftest.py.
first-tier: PYTEST_WORKERS = 2
first-tier: $(STAMP) .venv/.compiled
	$(QUICK_TESTS) --tier=1 -o testpaths=tests $(PYTEST_ARGS)

.PHONY: test-more
test-more: $(STAMP) ## run what has not passed of the second tier; CHECK_ARGS=--help
	@$(CHECK) --tier=2

.PHONY: protocols behaviour units peers
protocols behaviour units peers: $(STAMP)
	@$(CHECK) --tier=2 --only $@

.PHONY: test-long
test-long: $(STAMP) ## run the third tier, the seeds that once failed, and older releases live
	@$(MAKE) --no-print-directory -k third-tier old-seeds-and-releases

.PHONY: third-tier old-seeds-and-releases
third-tier: $(STAMP)
	$(QUICK_TESTS) --tier=3 $(PYTEST_ARGS)

old-seeds-and-releases: $(STAMP)
	$(BIN)/python -m pytest -n $(JOBS) -m slow tests/verification/simulation tests/compatibility \
		$(PYTEST_ARGS)

.PHONY: durations
durations: $(STAMP) ## record the modules' processor times; CHECK_ARGS="--only FOLDER" for one area
	@$(CHECK) --record-durations

.PHONY: check
check: lint ## lint, then run every test, also the slow ones; a rerun resumes; CHECK_ARGS=--help
	@$(CHECK)

.PHONY: browser
browser: $(STAMP) ## test the web UI in a headless Chromium, which has to be installed
	$(BIN)/python -m pytest tests/system/browser $(PYTEST_ARGS)

.PHONY: coders
coders: $(STAMP) ## test with the real Codex, Claude Code, Gemini CLI and OpenCode, from the PATH
	@for program in codex claude gemini opencode bwrap ip unshare; do command -v $$program >/dev/null || \
		{ echo "$$program is not on the PATH: see CONTRIBUTING.md" >&2; exit 1; }; done
	$(BIN)/python -m pytest -m slow tests/system/processes/commands/test_coding_agents.py $(PYTEST_ARGS)

.PHONY: docs
docs: $(STAMP) ## build the manual as a site in build/site, and fail on a broken link
	NO_MKDOCS_2_WARNING=1 $(BIN)/python -m mkdocs build
	@echo "To read it: python3 -m http.server --bind 127.0.0.1 --directory build/site"

.PHONY: reference
reference: $(STAMP) ## generate the reference pages from the code
	$(BIN)/python -m docs.tools.reference

.PHONY: pictures
pictures: $(STAMP) ## retake the manual's screenshots; PICTURES_ARGS="--all FOLDER" for all views
	PYTHONPATH=docs/examples $(BIN)/python -m tests.system.browser.screenshots $(PICTURES_ARGS)

.PHONY: lint
lint: $(STAMP) ## check style, types and import rules
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	$(BIN)/mypy
	$(BIN)/lint-imports --no-logo
	$(BIN)/lint-imports --no-logo protocols/import-rules.toml

.PHONY: unasync
unasync: $(STAMP) ## generate the synchronous modules from the async ones
	$(BIN)/python -m tests.verification.tidy.unasync

.PHONY: bench
bench: $(STAMP) ## run benchmarks; BENCH_ARGS=rival_swarm compares with Restate
	$(BIN)/python -m tests.benchmarks $(BENCH_ARGS)

.PHONY: rivals
rivals: $(STAMP) ## install Restate and the other systems that the benchmarks compare with; needs npm
	$(BIN)/python -m venv $(MESH_RIVALS)/venv
	$(MESH_RIVALS)/venv/bin/pip install --quiet -r tests/benchmarks/other_systems/requirements.txt
	npm install --prefix $(MESH_RIVALS) --ignore-scripts @restatedev/restate-server@1.8.1

.PHONY: figures
figures: $(STAMP) ## measure and rewrite docs/benchmarks.md; FIGURES_ARGS=--help for what it needs
	$(BIN)/python -m docs.tools.figures $(FIGURES_ARGS)

.PHONY: sweep
sweep: $(STAMP) ## simulate 2,000 fresh seeds (a rerun resumes them), then the other long tests
	@$(BIN)/python -m tests.verification.simulation.fresh_seeds --jobs $(JOBS) $(SWEEP_ARGS)
	$(if $(SWEEP_ARGS),,@$(MAKE) --no-print-directory -k test-long explore swarms)

.PHONY: swarms
swarms: $(STAMP) ## judge freshly generated applications for thirty minutes; SWARMS_ARGS=--help
	@$(BIN)/python -m tests.verification.swarms $(SWARMS_ARGS)

.PHONY: explore
explore: $(STAMP) ## run the order desk and the manual's agents under explore, with a fresh seed
	MESH_RUNS=$(EXPLORE_RUNS) MESH_SEED=$${MESH_SEED:-$$(date +%s)} \
		$(BIN)/python -m pytest -n $(JOBS) -o faulthandler_timeout=0 \
		-m "not slow" tests/verification/applications $(PYTEST_ARGS)

.PHONY: mutants
mutants: $(STAMP) ## remove safety checks one at a time, and test that the simulator notices
	$(BIN)/python -m simulations.mutants --jobs $(JOBS) $(MUTANTS_ARGS)

.PHONY: torture
torture: $(STAMP) ## test five real hosts under faults, as root; TORTURE_ARGS=--help for the plans
	@$(BIN)/python -m tests.verification.torture $(TORTURE_ARGS)

.PHONY: released
released: $(STAMP) ## run the last release's own tests on today's code; a rerun resumes; RELEASED_ARGS=--help
	@$(BIN)/python -m tests.compatibility.old_suites --jobs $(JOBS) $(RELEASED_ARGS)

.PHONY: newest
newest: $(STAMP) ## test the integrations with the newest frameworks, in build/newest
	$(BIN)/python -m tests.newest $(PYTEST_ARGS)

.PHONY: lock
lock: $(STAMP) ## pin the dependencies with hashes; LOCK_ARGS=--upgrade takes newer releases
	$(COMPILE) $(LOCK_ARGS) --all-extras --output-file requirements.lock pyproject.toml
	$(COMPILE) --constraint requirements.lock --extra demo --build-deps-for wheel --no-annotate \
		--output-file requirements-demo.lock pyproject.toml
	$(COMPILE) --constraint requirements.lock --extra archive --extra encryption --extra gateway \
		--extra telemetry --no-annotate --output-file requirements-image.lock pyproject.toml

.PHONY: clean
clean: ## remove .venv and everything that was generated
	rm -rf .venv .released build dist *.egg-info .hypothesis .pytest_cache .mypy_cache .ruff_cache \
		.import_linter_cache
	find mesh protocols simulations tests -name __pycache__ -type d -prune -exec rm -rf {} +

# In a new environment, both workers would compile the same modules. Any error shows in the tests.
.venv/.compiled: $(STAMP)
	@$(BIN)/python -m pytest --collect-only --tier=1 -o testpaths=tests >/dev/null 2>&1; touch $@

# An interrupted installation leaves no stamp file, so the next run recreates .venv.
$(STAMP): requirements.lock pyproject.toml .ci/venv
	@.ci/venv requirements.lock $(STAMP) $(DEMO_STAMP)

$(DEMO_STAMP): requirements-demo.lock pyproject.toml .ci/venv
	@.ci/venv requirements-demo.lock $(DEMO_STAMP)
