# One command that runs every check of the project; `make check` before each commit.
.PHONY: check lint types test docs

check: lint types test

lint:
	ruff check .
	ruff format --check .
	lint-imports
	deptry .

types:
	pyright

test:
	pytest

# Writes the documentation to build/site. A broken link is an error.
docs:
	rm -rf build/site # Sphinx keeps the pages of deleted files
	sphinx-build --quiet --jobs auto --fresh-env --fail-on-warning --doctree-dir build/doctrees --conf-dir docs/site . build/site
