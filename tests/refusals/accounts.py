"""Attempts that trigger the errors common to all instructions, and those of Config."""

from __future__ import annotations

from dataclasses import replace

from solders.account import Account
from solders.instruction import AccountMeta, Instruction
from solders.keypair import Keypair
from solders.pubkey import Pubkey
from solders.rent import Rent

from cyxnode.ledger.contracts.instructions import initialise
from cyxnode.ledger.runtime.addresses import program_data_address
from cyxnode.protocol.contract import instructions as ix
from cyxnode.protocol.units import Lamports, MicroCyx
from refusals.table import DEPOSIT, Attempt, other, own, refuses, send
from support.chain.contract_world import CYX, POOL, PROGRAM, SOL, World, keys, signs
from support.chain.program_errors import ErrorCode

from .table import UNINITIALISED

# any instruction


@refuses(ErrorCode.INSTRUCTION_UNKNOWN)
def _(world: World) -> None:
    send(world, world.buyer, Instruction(PROGRAM, b"\x1b", []))


@refuses(ErrorCode.INSTRUCTION_LENGTH)
def _(world: World) -> None:
    send(world, world.buyer, Instruction(PROGRAM, b"", []))


@refuses(ErrorCode.ACCOUNTS_TOO_MANY)
def _(world: World) -> None:
    send(world, world.buyer, Instruction(PROGRAM, b"\x15", [AccountMeta(Pubkey.new_unique(), False, False)] * 21))


@refuses(ErrorCode.SIGNER_MISSING)
def _(world: World) -> None:
    send(world, world.worker, other(own(world, ix.Stake(1)), 0, signer=False))


@refuses(ErrorCode.NOT_WRITABLE)
def _(world: World) -> None:
    send(world, world.buyer, other(own(world, ix.Stake(1)), 1, writable=False))


@refuses(ErrorCode.NOT_WRITABLE)
def _(world: World) -> None:
    """Another pays for the transaction, so the payer of the deposit could be passed as read-only."""
    instruction = other(own(world, DEPOSIT), 0, writable=False)
    world.send([instruction], [world.admin, signs(world.buyer)])


@refuses(ErrorCode.NOT_WRITABLE, UNINITIALISED)
def _(world: World) -> None:
    world.send([other(initialisation(world), 1, writable=False)], [world.admin])


@refuses(ErrorCode.TOKEN_PROGRAM)
def _(world: World) -> None:
    send(world, world.buyer, other(own(world, DEPOSIT), 5, Pubkey.new_unique()))


@refuses(ErrorCode.SYSTEM_PROGRAM)
def _(world: World) -> None:
    send(world, world.buyer, other(own(world, DEPOSIT), 6, Pubkey.new_unique()))


@refuses(ErrorCode.RENT)
def _(world: World) -> None:
    world.svm.set_rent(Rent(3_480, 3.0, 50))
    world.submit(world.buyer, ix.Withdraw(MicroCyx(0), Lamports(1)))


@refuses(ErrorCode.RENT, jurors=1)
def _(world: World) -> None:
    world.svm.set_rent(Rent(3_480, 3.0, 50))
    world.submit(world.worker, ix.CheckIn(POOL, 1))


@refuses(ErrorCode.RENT)
def _(world: World) -> None:
    world.svm.set_rent(Rent(3_480, 3.0, 50))
    world.fund(keys("new"), 0)


def _check_in_with(lamports: int) -> Attempt:
    """Return an attempt to be a pool's first juror, who pays the rent of both the registry and its entry."""

    def attempt(world: World) -> None:
        poor = world.add("poor", stake=300 * CYX)
        wallet = Pubkey(poor.node_id)
        world.svm.set_account(wallet, Account(lamports, b"", Pubkey.default()))
        world.submit(poor, ix.CheckIn(POOL, 1))

    return attempt


refuses(ErrorCode.LAMPORTS)(_check_in_with(1_000_000))
refuses(ErrorCode.LAMPORTS)(_check_in_with(1_300_000))


@refuses(ErrorCode.LAMPORTS)
def _(world: World) -> None:
    world.submit(world.buyer, ix.Deposit(MicroCyx(0), Lamports(2 * SOL)))


# Config


def initialisation(world: World, signer: Keypair | None = None, **changes: object) -> Instruction:
    return initialise(PROGRAM, (signer or world.admin).pubkey(), replace(world.config, **changes))  # type: ignore[arg-type]


@refuses(ErrorCode.ACCOUNT_IN_USE)
def _(world: World) -> None:
    world.send([initialisation(world)], [world.admin])


@refuses(ErrorCode.CONFIG_ADDRESS, UNINITIALISED)
def _(world: World) -> None:
    world.send([other(initialisation(world), 1, Pubkey.new_unique())], [world.admin])


@refuses(ErrorCode.CONFIG_MISSING)
def _(world: World) -> None:
    send(world, world.buyer, other(own(world, ix.Stake(1)), 2, Pubkey.new_unique()))


@refuses(ErrorCode.MINT_INVALID, UNINITIALISED)
def _(world: World) -> None:
    world.send([initialisation(world, mint=bytes(world.new_mint("nine", 9)))], [world.admin])


@refuses(ErrorCode.MINT_INVALID, UNINITIALISED)
def _(world: World) -> None:
    world.send([initialisation(world, mint=bytes(world.admin.pubkey()))], [world.admin])


@refuses(ErrorCode.PLACE_STAKE, UNINITIALISED)
def _(world: World) -> None:
    world.send([initialisation(world, place_stake=2**63 // 10_000 + 1)], [world.admin])


@refuses(ErrorCode.DIVISOR, UNINITIALISED)
def _(world: World) -> None:
    world.send([initialisation(world, deposit_divisor=0)], [world.admin])


@refuses(ErrorCode.TREASURY_ZERO, UNINITIALISED)
def _(world: World) -> None:
    world.send([initialisation(world, treasury=bytes(32))], [world.admin])


@refuses(ErrorCode.GENESIS_ZERO, UNINITIALISED)
def _(world: World) -> None:
    world.send([initialisation(world, genesis=bytes(32))], [world.admin])


@refuses(ErrorCode.PROGRAM_DATA, UNINITIALISED)
def _(world: World) -> None:
    world.send([other(initialisation(world), 7, Pubkey.new_unique())], [world.admin])


@refuses(ErrorCode.AUTHORITY, UNINITIALISED)
def _(world: World) -> None:
    other_key = world.wallet("stranger")
    world.send([initialisation(world, other_key)], [other_key])


@refuses(ErrorCode.AUTHORITY, UNINITIALISED)
def _(world: World) -> None:
    world.set_authority(None)
    world.send([initialisation(world)], [world.admin])


@refuses(ErrorCode.AUTHORITY, UNINITIALISED)
def _(world: World) -> None:
    """The authority was revoked, but the loader leaves the old key's bytes after the flag."""
    world.patch(program_data_address(PROGRAM), 12, b"\0")
    world.send([initialisation(world)], [world.admin])


@refuses(ErrorCode.VAULT_ADDRESS)
def _(world: World) -> None:
    send(world, world.buyer, other(own(world, DEPOSIT), 4, world.ata(Pubkey(world.buyer.node_id))))
