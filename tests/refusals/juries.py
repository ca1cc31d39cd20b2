"""Attempts that trigger the errors of jury selection and signatures."""

from __future__ import annotations

from solders.pubkey import Pubkey

from cyxnode.ledger.runtime.precompile import SignedMessage, ed25519
from cyxnode.protocol.contract import instructions as ix
from cyxnode.protocol.contract.statements import acceptance_message
from refusals.table import Attempt, other, own, refuses, send
from support.chain.contract_world import PROGRAM, World
from support.chain.program_errors import ErrorCode

# draws


@refuses(ErrorCode.SEATED, jurors=7)
def _(world: World) -> None:
    world.submit(world.worker, ix.Seat(world.seated().job))


@refuses(ErrorCode.CLAIM_DIFFERS, jurors=3)
def _(world: World) -> None:
    world.claimed(world.seated(), units=3)


@refuses(ErrorCode.CLAIM_DIFFERS, jurors=3)
def _(world: World) -> None:
    world.submit(world.worker, ix.Claim(world.seated().job, 2, 4, b"x" * 32))


@refuses(ErrorCode.NOT_SEATED, jurors=3)
def _(world: World) -> None:
    world.claimed(world.claimed())


@refuses(ErrorCode.SLOT_HASHES_ADDRESS, jurors=7)
def _(world: World) -> None:
    contract = world.claimed()
    world.advance()
    send(world, world.buyer, other(own(world, ix.Seat(contract.job)), 2, Pubkey.new_unique()))


@refuses(ErrorCode.SLOT_HASH_MISSING, jurors=7)
def _(world: World) -> None:
    world.submit(world.buyer, ix.Seat(world.claimed().job))  # within the claim's slot nobody knows its hash


@refuses(ErrorCode.SLOT_HASH_MISSING, jurors=7)
def _(world: World) -> None:
    contract = world.claimed()
    world.advance(slots=513)
    world.submit(world.buyer, ix.Seat(contract.job))


@refuses(ErrorCode.JURORS, jurors=2)
def _(world: World) -> None:
    contract = world.claimed()
    world.advance()
    world.submit(world.buyer, ix.Seat(contract.job))


@refuses(ErrorCode.JURORS)
def _(world: World) -> None:
    """Nobody has ever registered, so the pool has no juror registry."""
    world.seated()


# signatures


@refuses(ErrorCode.INSTRUCTIONS_ADDRESS, jurors=7)
def _(world: World) -> None:
    signed, judge = world.encode(world.worker, world.approval(world.seated()))
    send(world, world.worker, signed, other(judge, 5, Pubkey.new_unique()))


@refuses(ErrorCode.PRECOMPILE_MISSING, jurors=7)
def _(world: World) -> None:
    send(world, world.worker, own(world, world.approval(world.seated()), world.worker))


@refuses(ErrorCode.SIGNER_STRANGER, jurors=7)
def _(world: World) -> None:
    contract = world.seated()
    world.submit(world.worker, world.approval(contract, [world.buyer, *world.jury(contract)[:3]]))


@refuses(ErrorCode.SIGNER_STRANGER, jurors=3)
def _(world: World) -> None:
    """The first juror of a claim that was replaced signs the next one, which has no jury yet."""
    first = world.jury(world.seated())[0]
    world.submit(world.worker, world.approval(world.claimed(world.contract()), [first]))


@refuses(ErrorCode.SIGNER_STRANGER)
def _(world: World) -> None:
    """The worker accepts its own work."""
    contract = world.started()
    _, accept = world.encode(world.worker, world.acceptance(contract))
    message = acceptance_message(world.config.genesis, bytes(PROGRAM), contract, 10)
    signed = ed25519([SignedMessage(world.worker.node_id, world.worker.sign(message), message)])
    send(world, world.worker, signed, accept)


@refuses(ErrorCode.SIGNER_TWICE, jurors=7)
def _(world: World) -> None:
    contract = world.seated()
    first, second, third, *_ = world.jury(contract)
    world.submit(world.worker, world.approval(contract, [first, second, third, first]))


def _as_many(count: int) -> Attempt:
    def attempt(world: World) -> None:
        contract = world.seated()
        world.submit(world.worker, world.approval(contract, world.jury(contract)[:count]))

    return attempt


for _jurors, _count in (7, 3), (7, 5), (6, 3), (4, 2), (3, 1), (3, 3):
    refuses(ErrorCode.SIGNATURES, jurors=_jurors)(_as_many(_count))
