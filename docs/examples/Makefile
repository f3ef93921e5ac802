# Each target creates the topics and consumer groups of one example, and runs it. README.md lists them.

ROOT := ../..
CARGO_TARGET_DIR ?= $(abspath $(ROOT)/target)
# The binary that `make run` built, or else an installed one.
FLOTILLA ?= $(or $(wildcard $(CARGO_TARGET_DIR)/release/flotilla),flotilla)
VENV := $(CARGO_TARGET_DIR)/examples-python

.PHONY: help java-remoting java-grpc spring-boot go python canary secure maven venv

help:
	@echo "name an example: java-remoting, java-grpc, spring-boot, go, python, canary or secure"

java-remoting java-grpc secure: maven
	$(FLOTILLA) cluster apply --file $@/cluster.yaml
	cd $@ && mvn --batch-mode --quiet compile exec:java

spring-boot: maven
	$(FLOTILLA) cluster apply --file $@/cluster.yaml
	cd $@ && mvn --batch-mode --quiet spring-boot:run

go:
	@command -v go >/dev/null || { echo "go is missing: install Go 1.27 or later from https://go.dev/dl" >&2; exit 1; }
	$(FLOTILLA) cluster apply --file $@/cluster.yaml
	cd $@ && go run .

python canary: venv
	$(FLOTILLA) cluster apply --file $@/cluster.yaml
	$(VENV)/bin/python $@/main.py

maven:
	@command -v mvn >/dev/null && command -v javac >/dev/null || \
		{ echo "Maven or a JDK is missing: install JDK 25 and Maven 3.10" >&2; exit 1; }

venv: $(VENV)/installed

$(VENV)/installed: python/requirements.txt
	@python3 -c 'import venv, ensurepip' 2>/dev/null || \
		{ echo "Python or its venv module is missing; on Debian: sudo apt install python3-venv" >&2; exit 1; }
	python3 -m venv $(VENV)
	$(VENV)/bin/pip install --quiet --disable-pip-version-check --requirement $<
	@touch $@
