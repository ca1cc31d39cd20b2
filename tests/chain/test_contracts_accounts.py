"""The program checks every account, and substituted, forged or prefunded accounts cannot block or rob anybody."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from solders.account import Account
from solders.instruction import AccountMeta, Instruction
from solders.pubkey import Pubkey
from solders.system_program import TransferParams, transfer

from cyxnode.ledger.contracts import layout
from cyxnode.ledger.contracts.instructions import initialise
from cyxnode.protocol.contract import instructions as ix
from cyxnode.protocol.contract.statements import job_id
from cyxnode.protocol.envelope.identity import KeyPair
from cyxnode.protocol.pool_ids import pool_id
from cyxnode.protocol.units import Lamports, MicroCyx
from support.chain.contract_world import CYX, POOL, PROGRAM, Rejected, World, refused, signs
from support.chain.program_errors import ErrorCode
from support.chain.program_layout import with_field

Step = tuple[KeyPair, list[Instruction]]


def _step_of(by: str, build: Callable[[World], ix.Instruction]) -> Callable[[World], Step]:
    def prepare(world: World) -> Step:
        instruction = build(world)
        signer: KeyPair = getattr(world, by)
        world.pay(Pubkey(signer.node_id), CYX)
        return signer, world.encode(signer, instruction)

    return prepare


def _seat(world: World) -> ix.Instruction:
    contract = world.claimed()
    world.advance()
    return ix.Seat(contract.job)


SIGNER = None  # The position of the signer, whose key cannot be replaced.
DEAL = [SIGNER, ErrorCode.CONTRACT_MISSING, ErrorCode.CONFIG_MISSING, ErrorCode.PURSE_MISSING, ErrorCode.PURSE_MISSING]
STEPS: dict[str, tuple[Callable[[World], Step], list[ErrorCode | None]]] = {
    # for each account of the instruction, the error when an unknown one is put in its place
    "deposit": (
        _step_of("buyer", lambda _: ix.Deposit(MicroCyx(1), Lamports(1))),
        [
            SIGNER,
            ErrorCode.PURSE_ADDRESS,
            ErrorCode.CONFIG_MISSING,
            ErrorCode.TOKEN_ACCOUNT,
            ErrorCode.VAULT_ADDRESS,
            ErrorCode.TOKEN_PROGRAM,
            ErrorCode.SYSTEM_PROGRAM,
        ],
    ),
    "withdraw": (
        _step_of("buyer", lambda _: ix.Withdraw(MicroCyx(1), Lamports(1))),
        [
            SIGNER,
            ErrorCode.PURSE_MISSING,
            ErrorCode.CONFIG_MISSING,
            ErrorCode.TOKEN_ACCOUNT,
            ErrorCode.VAULT_ADDRESS,
            ErrorCode.TOKEN_PROGRAM,
        ],
    ),
    "stake": (_step_of("buyer", lambda _: ix.Stake(1)), [SIGNER, ErrorCode.PURSE_MISSING, ErrorCode.CONFIG_MISSING]),
    "check_in": (
        _step_of("worker", lambda _: ix.CheckIn(POOL, 1)),
        [SIGNER, ErrorCode.PURSE_MISSING, ErrorCode.ROLL_ADDRESS, ErrorCode.CONFIG_MISSING, ErrorCode.SYSTEM_PROGRAM],
    ),
    "start": (
        _step_of("worker", lambda world: world.award(world.terms())),
        [
            SIGNER,
            ErrorCode.CONTRACT_ADDRESS,
            ErrorCode.PURSE_MISSING,
            ErrorCode.PURSE_MISSING,
            ErrorCode.CONFIG_MISSING,
            ErrorCode.INSTRUCTIONS_ADDRESS,
            ErrorCode.SYSTEM_PROGRAM,
        ],
    ),
    "claim": (_step_of("worker", lambda world: world.claim(world.started())), [*DEAL, ErrorCode.ROLL_ADDRESS]),
    "seat": (
        _step_of("buyer", _seat),
        [ErrorCode.CONTRACT_MISSING, ErrorCode.ROLL_ADDRESS, ErrorCode.SLOT_HASHES_ADDRESS],
    ),
    "judge": (
        _step_of("worker", lambda world: world.approval(world.seated())),
        [*DEAL, ErrorCode.INSTRUCTIONS_ADDRESS, ErrorCode.PURSE_MISSING, ErrorCode.PURSE_MISSING],
    ),
    "accept": (
        _step_of("worker", lambda world: world.acceptance(world.started())),
        [*DEAL, ErrorCode.INSTRUCTIONS_ADDRESS],
    ),
    "notice": (_step_of("buyer", lambda world: ix.Notice(world.started().job)), [SIGNER, ErrorCode.CONTRACT_MISSING]),
    "close": (_step_of("worker", lambda world: ix.Close(world.started().job)), [*DEAL, ErrorCode.PURSE_MISSING]),
    "release": (
        _step_of("buyer", lambda world: ix.Release(world.closed().job)),
        [SIGNER, ErrorCode.CONTRACT_MISSING, ErrorCode.PURSE_MISSING],
    ),
}


def _with(step: Instruction, at: int, account: Pubkey, *, writable: bool = True) -> Instruction:
    accounts = list(step.accounts)
    old = accounts[at]
    accounts[at] = AccountMeta(account, old.is_signer, old.is_writable and writable)
    return Instruction(step.program_id, bytes(step.data), accounts)


@pytest.mark.parametrize("name", STEPS)
def test_an_unknown_account_is_refused_in_each_position(name: str) -> None:
    """An unknown account is refused in each position, with that position's error code."""
    prepare, errors = STEPS[name]
    world = World(3)
    signer, (*before, step) = prepare(world)
    assert len(step.accounts) == len(errors)
    for at, error in enumerate(errors):
        if error is not SIGNER:
            with refused(error):
                world.send([*before, _with(step, at, Pubkey.new_unique())], [signs(signer)])
    world.send([*before, step], [signs(signer)])


@pytest.mark.parametrize("name", STEPS)
def test_another_account_of_the_instruction_is_refused_in_each_position(name: str) -> None:
    prepare, _ = STEPS[name]
    world = World(3)
    signer, (*before, step) = prepare(world)
    for at, old in enumerate(step.accounts):
        for new in {account.pubkey for account in step.accounts} - {old.pubkey}:
            if not old.is_signer:
                with pytest.raises(Rejected):
                    world.send([*before, _with(step, at, new)], [signs(signer)])
    world.send([*before, step], [signs(signer)])


@pytest.mark.parametrize("name", STEPS)
def test_a_written_account_must_be_writable(name: str) -> None:
    """The signer is skipped, because the fee payer is always writable."""
    prepare, _ = STEPS[name]
    world = World(3)
    signer, (*before, step) = prepare(world)
    if name == "withdraw":
        world.send(before, [signs(signer)])
        before = []
    for at, account in enumerate(step.accounts):
        if account.is_writable and not account.is_signer:
            with refused(ErrorCode.NOT_WRITABLE):
                world.send([*before, _with(step, at, account.pubkey, writable=False)], [signs(signer)])


@pytest.mark.parametrize("name", [name for name, (_, errors) in STEPS.items() if errors[0] is SIGNER])
def test_nobody_acts_for_another_key(name: str) -> None:
    """The right key is in the signer's position, but has not signed."""
    prepare, _ = STEPS[name]
    world = World(3)
    _, (*before, step) = prepare(world)
    accounts = [AccountMeta(step.accounts[0].pubkey, False, True), *step.accounts[1:]]
    signed = [one for one in before if not one.accounts]  # the precompile, not what creates a token account
    with refused(ErrorCode.SIGNER_MISSING):
        world.send([*signed, Instruction(PROGRAM, bytes(step.data), accounts)], [world.admin])


def test_a_forged_config_is_refused() -> None:
    """The copy names a thief as the treasury, and the program does not own it."""
    world = World()
    contract = world.started()
    real = world.svm.get_account(layout.config_address(PROGRAM))
    assert real is not None
    forged = Pubkey.new_unique()
    data = with_field(bytes(real.data), "Config.treasury", world.worker.node_id)
    world.svm.set_account(forged, Account(real.lamports, data, Pubkey.new_unique()))
    signed, accept = world.encode(world.worker, world.acceptance(contract))
    thief = _with(_with(accept, 2, forged), 4, layout.purse_address(PROGRAM, world.worker.node_id))
    with refused(ErrorCode.CONFIG_MISSING):
        world.send([signed, thief], [signs(world.worker)])


@pytest.mark.parametrize("change", ["tag", "version", "shorter"])
def test_accounts_of_another_layout_are_not_read(change: str) -> None:
    """A later version of the program could leave such accounts, with the right owner and address."""
    world = World(3)
    (instruction,) = world.encode(world.worker, world.claim(world.started()))
    contract_error = ErrorCode.FORMER if change == "version" else ErrorCode.CONTRACT_MISSING
    for at, error in (
        (1, contract_error),
        (2, ErrorCode.CONFIG_MISSING),
        (3, ErrorCode.PURSE_MISSING),
        (5, ErrorCode.ROLL_ADDRESS),
    ):
        address = instruction.accounts[at].pubkey
        old = world.svm.get_account(address)
        assert old is not None
        data = bytes(old.data)
        least = layout.ROLL_HEAD_BYTES if error is ErrorCode.ROLL_ADDRESS else len(data)
        changed = {"tag": b"\x01" + data[1:], "version": data[:1] + b"\x09" + data[2:], "shorter": data[: least - 1]}
        world.svm.set_account(address, Account(old.lamports, changed[change], old.owner))
        with refused(error):
            world.send([instruction], [signs(world.worker)])
        world.svm.set_account(address, old)


def _gift(world: World, address: Pubkey) -> None:
    """Send lamports to an address that has no account yet."""
    payment = TransferParams(from_pubkey=world.admin.pubkey(), to_pubkey=address, lamports=1_000_000)
    world.send([transfer(payment)], [world.admin])


def test_prefunded_addresses_do_not_block_account_creation() -> None:
    world = World(founded=False)
    for address in (
        layout.config_address(PROGRAM), layout.vault_address(PROGRAM),
        layout.purse_address(PROGRAM, world.treasury.node_id),
    ):  # fmt: skip
        _gift(world, address)
    world.send([initialise(PROGRAM, world.admin.pubkey(), world.config)], [world.admin])
    world = World(3)
    text = pool_id("text")
    newcomer = KeyPair(b"n" * 32)
    for address in (
        layout.purse_address(PROGRAM, newcomer.node_id), layout.registry_address(PROGRAM, text),
        layout.contract_address(PROGRAM, job_id(world.buyer.node_id, 1)),
    ):  # fmt: skip
        _gift(world, address)
    world.fund(newcomer, 300 * CYX)
    world.submit(newcomer, ix.Stake(200 * CYX), ix.CheckIn(text, 1))
    assert len(world.roll(text).places) == 1
    before = world.purse(world.buyer).lamports
    contract = world.started()
    world.submit(world.worker, world.acceptance(contract), ix.Close(contract.job))
    world.submit(world.buyer, ix.Release(contract.job))
    assert world.purse(world.buyer).lamports == before + 1_000_000, "the gift stays with the buyer"


def test_lamports_sent_to_a_released_contract_do_not_revive_it() -> None:
    world = World()
    contract = world.closed()
    address = layout.contract_address(PROGRAM, contract.job)
    (release,) = world.encode(world.buyer, ix.Release(contract.job))
    revive = transfer(TransferParams(from_pubkey=Pubkey(world.buyer.node_id), to_pubkey=address, lamports=10_000_000))
    with refused(ErrorCode.CONTRACT_MISSING):
        world.send([release, revive, release], [signs(world.buyer)])
    world.send([release, revive], [signs(world.buyer)])
    remaining_account = world.svm.get_account(address)
    assert remaining_account is not None and (len(remaining_account.data), remaining_account.owner) == (
        0,
        Pubkey.default(),
    )
    with refused(ErrorCode.NUMBER_USED):
        world.submit(world.worker, world.award(contract.terms))
