"""Tests the integrations against the newest releases of their libraries: `make newest`.

It ignores the upper bounds of those libraries, so it shows whether the bounds can be raised.
Its arguments go to pytest.
"""

import re
import subprocess
import sys
import tomllib
import venv
from pathlib import Path

ROOT = Path(__file__).parent.parent
ENVIRONMENT = ROOT / "build" / "newest"
EXTRAS = ("langgraph", "models", "openai-agents", "pydantic-ai")
PROVIDERS = (
    "aiohttp", "anthropic", "google-genai", "langchain-anthropic", "langchain-google-genai",
    "langchain-openai",
)  # fmt: skip
"""Gemini's client takes another path if aiohttp is installed."""
FURTHER = ("langchain", "pandas")
"""What some tests need, and the lock does not have."""
TOOLS = ("fastmcp", "hypothesis", "langgraph-", "numpy", "psutil", "pytest")
"""How the names of the development dependencies begin that these tests need."""
TESTS = (
    "tests/unit/mesh/integrations/frameworks",
    "tests/unit/mesh/models/test_model.py",
    "tests/unit/mesh/models/test_in_handlers.py",
    "tests/verification/applications/manual/test_gemini_page.py",
)


def main(arguments):
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    extras = project["optional-dependencies"]
    libraries = {each.partition(",<")[0] for name in EXTRAS for each in extras[name]} | {*PROVIDERS}
    tools = [each for each in extras["dev"] if each.startswith(TOOLS)]

    if not (ENVIRONMENT / "bin" / "pip").exists():
        venv.create(ENVIRONMENT, clear=True, symlinks=True, with_pip=True)
    python = ENVIRONMENT / "bin" / "python"
    pip = [python, "-m", "pip"]
    install = [*pip, "install", "--quiet", "--no-compile", "--upgrade", "--upgrade-strategy=eager"]
    if status := subprocess.call(
        [*install, *sorted(libraries), *tools, *FURTHER, "--editable", ROOT]
    ):
        return status

    names = {re.split(r"[\[>]", each)[0] for each in libraries}
    for line in subprocess.check_output([*pip, "list", "--format=freeze"], text=True).split():
        if line.partition("==")[0].replace("_", "-") in names:
            print(line, flush=True)
    pytest = [python, "-m", "pytest", "-m", "not slow", "-o", f"testpaths={' '.join(TESTS)}"]
    # Gemini's client leaves this behind after an error in a stream, to be collected in any test.
    pytest += ["-W", "ignore:coroutine 'ClientResponse.json' was never awaited"]
    return subprocess.call([*pytest, *arguments], cwd=ROOT)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
