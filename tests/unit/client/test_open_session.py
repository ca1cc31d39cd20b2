"""Errors leave a session as they were raised, so that commands can handle them."""

from contextlib import asynccontextmanager
from unittest.mock import Mock

import pytest
import trio

from cyxnode.client.requester import session
from cyxnode.protocol.errors import LocalError


async def test_an_error_is_not_wrapped_by_the_nurseries_of_the_connection(monkeypatch, tmp_path):
    @asynccontextmanager
    async def open_service(observe):
        async with trio.open_nursery():
            yield Mock()

    monkeypatch.setattr(session, "connection", lambda account: (open_service, tmp_path))
    with pytest.raises(LocalError, match="is offline"):
        async with session.open_session(Mock()):
            raise LocalError("its worker is offline", field="job", fix="try again")
