"""Attempts that trigger the errors of token accounts, escrow accounts and juror registries."""

from __future__ import annotations

from solders.instruction import Instruction
from solders.pubkey import Pubkey

from cyxnode.ledger.contracts import layout
from cyxnode.ledger.contracts.instructions import deposit
from cyxnode.protocol.contract import instructions as ix
from cyxnode.protocol.pool_ids import pool_id
from cyxnode.protocol.units import Lamports, MicroCyx, NodeId
from refusals.table import DEPOSIT, other, own, refuses, send
from support.chain.contract_world import CLAIM_DEPOSIT, CYX, MEMORY_MB, POOL, PROGRAM, SOL, World, keys
from support.chain.program_errors import ErrorCode
from support.chain.program_layout import offset_of, with_field

# token accounts


@refuses(ErrorCode.TOKEN_ACCOUNT)
def _(world: World) -> None:
    world.submit(world.buyer, DEPOSIT)  # the wallet never had CYX


@refuses(ErrorCode.TOKEN_MINT)
def _(world: World) -> None:
    buyer = Pubkey(world.buyer.node_id)
    foreign = world.new_mint("foreign")
    world.pay(buyer, CYX, foreign)
    send(world, world.buyer, other(own(world, DEPOSIT), 3, world.ata(buyer, foreign)))


@refuses(ErrorCode.TOKEN_STATE)
def _(world: World) -> None:
    buyer = Pubkey(world.buyer.node_id)
    world.pay(buyer, CYX)
    world.patch(world.ata(buyer), 108, b"\x02")
    world.submit(world.buyer, DEPOSIT)


@refuses(ErrorCode.TOKEN_OWNER)
def _(world: World) -> None:
    send(world, world.buyer, other(own(world, DEPOSIT), 3, world.ata(world.admin.pubkey())))


@refuses(ErrorCode.FUNDS)
def _(world: World) -> None:
    world.pay(Pubkey(world.buyer.node_id), CYX - 1)
    world.submit(world.buyer, DEPOSIT)


# escrow accounts


@refuses(ErrorCode.PURSE_ADDRESS)
def _(world: World) -> None:
    admin = NodeId(bytes(world.admin.pubkey()))
    instruction = deposit(PROGRAM, admin, keys("new").node_id, bytes(world.mint), DEPOSIT)
    world.send([other(instruction, 1, Pubkey.new_unique())], [world.admin])


@refuses(ErrorCode.PURSE_MISSING)
def _(world: World) -> None:
    newcomer = keys("new")
    world.svm.airdrop(Pubkey(newcomer.node_id), SOL)
    world.submit(newcomer, ix.Stake(0))


@refuses(ErrorCode.PURSE_OWNER)
def _(world: World) -> None:
    send(world, world.buyer, other(own(world, ix.Stake(1)), 1, layout.purse_address(PROGRAM, world.worker.node_id)))


@refuses(ErrorCode.PURSE_OWNER)
def _(world: World) -> None:
    """The escrow account belongs to another key than the deposit names."""
    instruction = deposit(PROGRAM, NodeId(bytes(world.admin.pubkey())), world.buyer.node_id, bytes(world.mint), DEPOSIT)
    world.send([other(instruction, 1, layout.purse_address(PROGRAM, world.worker.node_id))], [world.admin])


@refuses(ErrorCode.BALANCE)
def _(world: World) -> None:
    world.submit(world.buyer, ix.Withdraw(MicroCyx(1_000 * CYX + 1), Lamports(0)))


@refuses(ErrorCode.BALANCE)
def _(world: World) -> None:
    world.submit(world.buyer, ix.Stake(1_000 * CYX + 1))


@refuses(ErrorCode.BALANCE)
def _(world: World) -> None:
    world.submit(world.worker, world.award(world.terms(price=MicroCyx(1_000 * CYX + 1))))


@refuses(ErrorCode.RENT_STAYS)
def _(world: World) -> None:
    world.submit(world.buyer, ix.Withdraw(MicroCyx(0), Lamports(SOL // 10 + 1)))


@refuses(ErrorCode.FREE_STAKE)
def _(world: World) -> None:
    world.claimed()
    world.submit(world.worker, ix.Stake(-2_000 * CYX + CLAIM_DEPOSIT - 1))


@refuses(ErrorCode.FREE_STAKE)
def _(world: World) -> None:
    poor = world.add("poor", stake=100 * CYX - 1)
    world.submit(poor, ix.CheckIn(POOL, 1))


@refuses(ErrorCode.FREE_STAKE)
def _(world: World) -> None:
    world.submit(world.worker, ix.Stake(-2_000 * CYX + CLAIM_DEPOSIT - 1))
    world.claimed()


@refuses(ErrorCode.FREE_STAKE, jurors=3)
def _(world: World) -> None:
    """Slashing by an earlier release has left less stake than a registration locks."""
    juror = world.jurors[0]
    world.patch(
        layout.purse_address(PROGRAM, juror.node_id), offset_of("Purse.stake"), (100 * CYX - 1).to_bytes(8, "little")
    )
    world.submit(juror, ix.CheckIn(POOL, MEMORY_MB))


@refuses(ErrorCode.TREASURY)
def _(world: World) -> None:
    world.submit(world.treasury, ix.CheckIn(POOL, 1))


@refuses(ErrorCode.TREASURY)
def _(world: World) -> None:
    world.submit(world.worker, world.award(world.terms(), buyer=world.treasury))


@refuses(ErrorCode.TREASURY)
def _(world: World) -> None:
    world.submit(world.treasury, world.award(world.terms(), world.treasury))


# juror registries


@refuses(ErrorCode.ROLL_ADDRESS)
def _(world: World) -> None:
    send(world, world.worker, other(own(world, ix.CheckIn(POOL, 1), world.worker), 2, Pubkey.new_unique()))


@refuses(ErrorCode.ROLL_ADDRESS, jurors=3)
def _(world: World) -> None:
    """The registry belongs to another pool."""
    instruction = own(world, ix.CheckIn(pool_id("text"), 1), world.worker)
    send(world, world.worker, other(instruction, 2, layout.registry_address(PROGRAM, POOL)))


@refuses(ErrorCode.ROLL_ADDRESS)
def _(world: World) -> None:
    """The worker passes an empty account as the registry, so that no jurors could be selected."""
    contract = world.started()
    instruction = own(world, world.claim(contract), world.worker)
    send(world, world.worker, other(instruction, 5, Pubkey.new_unique()))


@refuses(ErrorCode.ROLL_FULL, jurors=1)
def _(world: World) -> None:
    address = layout.registry_address(PROGRAM, POOL)
    account = world.svm.get_account(address)
    assert account is not None
    head = bytes(account.data[: layout.ROLL_HEAD_BYTES])
    place = bytes(account.data[layout.ROLL_HEAD_BYTES :])
    full = with_field(head, "Roll.length", 4_096) + place * 4_096
    world.set_data(address, full)
    world.submit(world.worker, ix.CheckIn(POOL, 1))


@refuses(ErrorCode.PLACE_TAKEN, jurors=1)
def _(world: World) -> None:
    instruction = own(world, ix.CheckIn(POOL, 1), world.worker)
    data = with_field(bytes(instruction.data), "CheckInData.place", 0)
    send(world, world.worker, Instruction(PROGRAM, data, instruction.accounts))
