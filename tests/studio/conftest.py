"""The network and browser that the long browser tests share. `distribution_unit` sends them to the same process."""

import pytest

from cyxnode.node.status.page.web import require_page
from support.gateway.api_contract import check_httpx_response
from support.gateway.browsers import open_browser, strict_page
from support.gateway.studio_world import local_studio


@pytest.fixture(scope="package")
def studio(tmp_path_factory):
    """A `cyxnode studio --local` with the identities `node` and `juror`. A test undoes what would disturb others."""
    pytest.importorskip("peft")
    with local_studio(tmp_path_factory.mktemp("studio")) as running_studio:
        running_studio.http.event_hooks["response"].append(check_httpx_response)
        yield running_studio


@pytest.fixture(scope="package")
def browser():
    require_page()
    with open_browser() as opened_browser:
        yield opened_browser


@pytest.fixture
def page(browser):
    """A page in a new context. It fails the test on console errors, policy violations and foreign requests."""
    with strict_page(browser) as browser_page:
        yield browser_page
