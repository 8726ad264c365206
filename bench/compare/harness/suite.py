"""The loads of `millrace-bench suite`, as the program itself lists them."""

import functools
import json
import pathlib
import subprocess


@functools.cache
def _listed(bench: pathlib.Path) -> dict[str, dict[str, str]]:
    return json.loads(subprocess.run([bench, "suite", "--loads"], capture_output=True, text=True, check=True).stdout)


def arguments(bench: pathlib.Path, load: str, protocol: str, **changes: object) -> list[str]:
    """Returns the mode and the options of a load. `changes` replace options by name, and `None` removes one."""
    mode, *words = _listed(bench)[load][protocol].split()
    options: dict[str, object] = dict(zip(words[::2], words[1::2], strict=True))
    options |= {f"--{name.replace('_', '-')}": value for name, value in changes.items()}
    return [mode, *(str(word) for name, value in options.items() if value is not None for word in (name, value))]
