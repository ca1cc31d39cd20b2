"""Every reader of the hub tells an outage from a wrong name."""

from __future__ import annotations

import pytest

from cyxnode.extensions.serving.gguf.fetching import list_files
from cyxnode.prepare.finetuning.base_model import BaseModel
from cyxnode.prepare.jobs.hub_index import read_index
from cyxnode.protocol.errors import LocalError, TransientError
from support.hubs.hub_server import serving, use_hub

pytestmark = [pytest.mark.slow, pytest.mark.parametrize("read", [BaseModel, read_index, list_files])]


@pytest.fixture
def hub(tmp_path, monkeypatch):
    monkeypatch.setattr("huggingface_hub.constants.HF_HUB_OFFLINE", False)
    monkeypatch.setattr("huggingface_hub.utils._http.time.sleep", lambda _: None)
    with serving(tmp_path) as server:
        use_hub(server, monkeypatch)
        yield server


@pytest.mark.parametrize("fault", ["503", "429", "drop"])
def test_an_outage_is_worth_a_retry(hub, read, fault) -> None:
    hub.faulty_methods = ("GET", "HEAD")
    hub.faults = [fault] * 100
    with pytest.raises(TransientError, match="the hub does not serve me/plain now"):
        read("me/plain")


def test_a_missing_or_gated_repository_is_the_users_to_correct(hub, read) -> None:
    with pytest.raises(LocalError, match="no public repository me/none"):
        read("me/none")
    hub.status = 401
    with pytest.raises(LocalError, match=r"me/plain is gated .*hf auth login"):
        read("me/plain")


@pytest.mark.parametrize(
    "refusal", [(401, "Invalid credentials in Authorization header"), (403, "Access to this resource is disabled.")]
)
def test_a_refusal_is_no_outage_and_has_the_hubs_explanation(hub, read, refusal) -> None:
    hub.refusal = refusal
    with pytest.raises(LocalError, match=f"the hub refuses me/plain: {refusal[1]}"):
        read("me/plain")
