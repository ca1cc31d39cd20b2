"""A buyer voids the awards of a job that nobody has started."""

from __future__ import annotations

from solders.instruction import AccountMeta, Instruction

from cyxnode.protocol.contract import instructions as ix
from support.chain.contract_world import PROGRAM, World, refused, signs
from support.chain.program_errors import ErrorCode


def test_a_start_or_a_cancellation_uses_up_the_job_number():
    """Either a start or a cancellation uses up the job number, and the other is then refused."""
    world = World()
    world.submit(world.buyer, ix.CancelAwards(2))
    with refused(ErrorCode.NUMBER_USED):
        world.started(number=2)
    world.started(number=1)
    with refused(ErrorCode.NUMBER_USED):
        world.submit(world.buyer, ix.CancelAwards(1))
    with refused(ErrorCode.NUMBER_ZERO):
        world.submit(world.buyer, ix.CancelAwards(0))


def test_only_the_buyer_can_cancel():
    world = World()
    [cancellation] = world.encode(world.buyer, ix.CancelAwards(1))
    [own] = world.encode(world.worker, ix.CancelAwards(1))
    unsigned = AccountMeta(cancellation.accounts[0].pubkey, is_signer=False, is_writable=True)
    for code, owner in (ErrorCode.SIGNER_MISSING, unsigned), (ErrorCode.PURSE_OWNER, own.accounts[0]):
        with refused(code):
            world.send(
                [Instruction(PROGRAM, bytes(cancellation.data), [owner, cancellation.accounts[1]])],
                [signs(world.worker)],
            )
    world.started()
