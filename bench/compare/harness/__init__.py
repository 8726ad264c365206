"""The harness of the comparisons."""

import pathlib
import sys

sys.path.append(str(pathlib.Path(__file__).resolve().parents[3] / "tools" / "testkit"))
