"""The fixtures that all deployment tests share."""

import os
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest
import stores
from containers import PROGRAMS, REPOSITORY, Engine, Image, run


@pytest.fixture(scope="session")
def work() -> Iterator[Path]:
    os.umask(0o022)
    with tempfile.TemporaryDirectory() as directory:
        Engine.prepare(Path(directory))
        yield Path(directory)
        run("umount", "--lazy", "/etc/hosts")


@pytest.fixture(scope="session")
def kafka_image(work: Path) -> Image:
    return Image("kafka", "kafka/Containerfile", work / "kafka")


@pytest.fixture(scope="session")
def minimal_image(work: Path) -> Image:
    return Image("minimal", "Containerfile", work / "minimal")


@pytest.fixture(scope="session")
def secrets(work: Path) -> Path:
    (work / "secrets").mkdir()
    stores.make(work / "secrets")
    return work / "secrets"


@pytest.fixture(scope="session")
def chart(work: Path) -> Path:
    run(REPOSITORY / "tools/packaging/build", "--binaries", PROGRAMS, "--output", work / "packages", "chart")
    return next((work / "packages").glob("millrace-chart-*.tgz"))


@pytest.fixture
def engine(kafka_image: Image, work: Path) -> Iterator[Engine]:
    engine = Engine(kafka_image, Path(tempfile.mkdtemp(dir=work)))
    yield engine
    engine.close()
