"""The warning that an owner reads before allowing a member's scripts."""

import os

import pytest

from cyxnode.extensions.scripts.cli.consent import risk_text


@pytest.mark.parametrize("user_id", [0, 1_000])
def test_only_a_node_under_root_is_told_to_use_an_ordinary_account(monkeypatch, user_id):
    monkeypatch.setattr(os, "geteuid", lambda: user_id)
    assert ("ordinary account" in risk_text("ben")) == (user_id == 0)
