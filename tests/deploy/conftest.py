from collections.abc import Iterator

import pytest

from tests.deploy.site import Site, private_site


@pytest.fixture
def site() -> Iterator[Site]:
    with private_site() as made:
        made.add("admin", "10.0.0.2")
        yield made
