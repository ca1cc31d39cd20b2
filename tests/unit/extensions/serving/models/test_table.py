"""The table of back ends covers the protocol's kinds, and decides which one `models add --from` uses."""

from typing import get_args

from cyxnode.extensions.serving.models.kinds.server import draft_server
from cyxnode.extensions.serving.models.kinds.table import BACKENDS, drafter_for
from cyxnode.protocol.inference import ModelKind


def test_every_kind_has_a_back_end():
    assert BACKENDS.keys() == set(get_args(ModelKind))


def test_a_url_goes_to_the_server_back_end_and_a_repository_to_none():
    assert drafter_for("http://127.0.0.1:8000/v1") is draft_server
    assert drafter_for("owner/name") is None
