"""Starts the services of a compose file."""

import shlex
from pathlib import Path
from typing import Any

import yaml
from containers import Container, Engine, Options, wait_until

KEYS = {"image", "hostname", "environment", "ports", "volumes", "command", "user", "healthcheck"}


def _text(value: object) -> str:
    return str(value).lower() if isinstance(value, bool) else str(value)


def options_of(engine: Engine, name: str, service: dict[str, Any], directory: Path) -> Options:
    assert service.keys() <= KEYS, f"not implemented: {service.keys() - KEYS}"
    assert service["image"].startswith("millrace-kafka:")
    command = service.get("command")
    mounts = {}
    for volume in service.get("volumes", []):
        source, target, *_ = volume.split(":")
        mounts[target] = directory / source if source.startswith(".") else engine.volume(source, target)
    return Options(
        environment={variable: _text(value) for variable, value in service.get("environment", {}).items()},
        command=shlex.split(command) if isinstance(command, str) else command,
        user=service.get("user"),
        aliases=[name],
        ports={int(port.split(":")[0]): int(port.split(":")[1]) for port in service.get("ports", [])},
        mounts=mounts,
    )


def up(engine: Engine, text: str, directory: Path) -> dict[str, Container]:
    """Does what `docker compose up --wait` does in `directory`, and also waits for the brokers' ready lines."""
    services = yaml.safe_load(text)["services"]
    containers = {
        name: engine.create(service.get("hostname", name), options_of(engine, name, service, directory)) for name, service in services.items()
    }
    for container in containers.values():
        container.start()
    for name, container in containers.items():
        container.wait_for()
        if test := services[name].get("healthcheck", {}).get("test"):
            _wait_until_healthy(container, ["CMD-SHELL", test] if isinstance(test, str) else test)
    return containers


def _wait_until_healthy(container: Container, test: list[str]) -> None:
    command = ["/bin/sh", "-c", test[1]] if test[0] == "CMD-SHELL" else test[1:]
    wait_until(lambda: container.execute(*command).returncode == 0, f"the health check of {container.name}")
