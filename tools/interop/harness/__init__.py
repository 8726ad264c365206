"""The interop suites: what `tools/interop/run` and the Python drivers are made of. Python's standard library only."""

import pathlib
import sys

sys.path.append(str(pathlib.Path(__file__).resolve().parents[2] / "testkit"))
