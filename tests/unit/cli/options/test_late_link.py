"""A service that starts before its link or its chain. tests/machines has real links."""

from unittest.mock import Mock

import pytest

from cyxnode.cli.options import late_link
from cyxnode.protocol.errors import ChainUnreachable, RpcRefused


def test_a_silent_chain_is_waited_for_and_a_refusal_is_not(monkeypatch, capsys):
    pauses_s = []
    monkeypatch.setattr(late_link, "sleep", pauses_s.append)
    assert late_link.wait_for_chain(Mock(side_effect=[*[ChainUnreachable("no route")] * 30, "answer"])) == "answer"
    assert (pauses_s[0], pauses_s[-1]) == (1, 15)
    assert capsys.readouterr().err == "waiting for the chain: no route\n"
    with pytest.raises(RpcRefused):
        late_link.wait_for_chain(Mock(side_effect=[RpcRefused("not a member"), "answer"]))
