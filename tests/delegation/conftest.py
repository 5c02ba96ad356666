import pytest

from tests.delegation.stage import Stage


@pytest.fixture
def stage() -> Stage:
    return Stage()
