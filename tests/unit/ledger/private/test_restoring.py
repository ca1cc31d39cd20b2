"""A copied chain continues after every slot that its original can have reached, and a restarted one skips nothing."""

import os
import shutil
from contextlib import closing

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cyxnode.ledger.local.chain import LocalChain
from cyxnode.ledger.private.restoring import skip_lost_slots
from cyxnode.protocol.contract.restores import RESTORES_ADDRESS, decode_restores, restore_that_lost


def run_chain(folder, start_s, slots=0):
    """Run the chain at its real pace, and return its last slot and its restores."""
    skip_lost_slots(folder, start_s)
    with closing(LocalChain(os.urandom, now_unix_s=start_s, path=folder)) as chain:
        for number in range(1, slots + 1):
            chain.advance(start_s + number * chain.slot_ms // 1_000)
        account = chain.account(RESTORES_ADDRESS)
        return chain.slot, decode_restores(account.data) if account else ()


def test_a_restart_skips_nothing_even_after_a_rename(tmp_path):
    slot, _ = run_chain(tmp_path / "chain", 1_000, slots=10)
    (tmp_path / "chain").rename(tmp_path / "renamed")
    assert run_chain(tmp_path / "renamed", 90_000) == (slot + 1, ())


@pytest.mark.slow
def test_a_copy_skips_the_lost_slots_once(tmp_path):
    backup_slot, _ = run_chain(tmp_path / "chain", 1_000, slots=10)
    shutil.copytree(tmp_path / "chain", tmp_path / "backup")
    lost_slot, _ = run_chain(tmp_path / "chain", 1_005, slots=250)
    shutil.copytree(tmp_path / "backup", tmp_path / "copy")
    slot, restores = run_chain(tmp_path / "copy", 1_105)
    assert lost_slot < slot < lost_slot + 10
    assert [bool(restore_that_lost(restores, number)) for number in (backup_slot - 1, lost_slot, slot)] == [
        False,
        True,
        False,
    ]
    assert run_chain(tmp_path / "copy", 90_000) == (slot + 1, restores)


@given(st.binary())
def test_any_account_data_can_be_reported(data):
    assert all(str(restore).endswith("UTC") for restore in decode_restores(data))
