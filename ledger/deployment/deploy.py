"""Deploys a program through the upgradeable loader: it uploads the code to a buffer in chunks, then installs it.

An interrupted deployment resumes, because the buffer's key is derived from the payer, program and code, and chunks that
are already on the chain are skipped. The program becomes callable in the slot after its installation.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from hashlib import sha256

import trio
from solders.keypair import Keypair
from solders.pubkey import Pubkey

from ...protocol.errors import ChainRejected, ChainUnreachable, LocalError, first_error
from ...protocol.units import base58
from ..client.rpc import Rpc, TransactionFault
from ..client.sender import LAMPORTS_PER_SIGNATURE, send_and_confirm
from ..limits import CONFIRM_POLL_MAX_S, CONFIRM_TIMEOUT_S, DEPLOY_CHUNK_BYTES, DEPLOY_PARALLEL_MAX
from ..runtime.addresses import program_data_address
from . import loader
from .loader import BUFFER_HEADER_BYTES, PROGRAM_BYTES, PROGRAM_DATA_HEADER_BYTES, ProgramData

EXTENSION_MIN_BYTES = 10_240  # the loader's minimum extension (SIMD-0431)
ProgressCallback = Callable[[int, int], None]  # called with (uploaded chunks, total chunks)


@dataclass(frozen=True, slots=True)
class Cost:
    """The lamports that a deployment needs at its peak, including refundable rent, and those that the payer holds."""

    needed: int
    balance: int


def buffer_key(payer: Keypair, program: Pubkey, elf: bytes) -> Keypair:
    """Derive the upload buffer's key from the payer, program and code, so that it need not be stored."""
    seed = sha256(b"cyxnode deploy buffer" + payer.secret() + bytes(program) + sha256(elf).digest())
    return Keypair.from_seed(seed.digest())


async def program_data(rpc: Rpc, program: Pubkey) -> ProgramData | None:
    """Return the installed program, or None. Raises LocalError if another kind of account has the address."""
    account, data = await rpc.get_accounts([bytes(program), bytes(program_data_address(program))])
    if account is None:
        return None
    deployment = loader.read_program_data(data)
    if not loader.is_program(account) or deployment is None:
        text = f"{program} is an account of another kind on this cluster"
        raise LocalError(text, field="program", fix="choose another program key")
    return deployment


async def deployment_cost(rpc: Rpc, payer: Pubkey, buffer: Pubkey, elf: bytes, deployment: ProgramData | None) -> Cost:
    """Return the cost of installing or upgrading, including the buffer's rent, which is refunded at the end."""
    wallet, buffer_account = await rpc.get_accounts([bytes(payer), bytes(buffer)])
    rent = await rpc.rent(BUFFER_HEADER_BYTES + len(elf)) if buffer_account is None else 0
    if deployment is None:
        code_rent = await rpc.rent(PROGRAM_DATA_HEADER_BYTES + len(elf))
        refund = buffer_account.lamports if buffer_account else rent
        rent += max(0, code_rent - refund) + await rpc.rent(PROGRAM_BYTES)
    elif len(elf) > len(deployment.code):
        extra_bytes = max(len(elf) - len(deployment.code), EXTENSION_MIN_BYTES)
        rent += await rpc.rent(extra_bytes) - await rpc.rent(0)
    signatures = len(_offsets(elf)) + 6
    fees = signatures * LAMPORTS_PER_SIGNATURE + len(_offsets(elf)) * rpc.policy.priority_fee_max_lamports
    payer_rent = await rpc.rent(0)  # the payer's own account must stay above it
    return Cost(rent + fees + payer_rent, wallet.lamports if wallet else 0)


async def install_or_upgrade(
    rpc: Rpc,
    payer: Keypair,
    program: Keypair,
    elf: bytes,
    *,
    upgrade: bool = False,
    reserve: int = 0,
    on_progress: ProgressCallback = lambda uploaded, total: None,
) -> int:
    """Install `elf` at the program's address unless it is already there, and return the number of transactions.

    Raises LocalError before anything is paid if other code is installed and `upgrade` is not set, if `upgrade` is set
    and nothing is installed, or if the payer would be left with less than `reserve` lamports.
    """
    address = program.pubkey()
    deployment = await program_data(rpc, address)
    if deployment is None and upgrade:
        raise LocalError(f"{address} is not deployed here", field="upgrade", fix="remove --upgrade, or check --rpc")
    if deployment is not None and deployment.holds(elf):
        return 0
    if deployment is not None and not upgrade:
        fix = "add --upgrade to replace it, or choose another --program-key"
        raise LocalError(f"{address} is already deployed, with different code", field="program-key", fix=fix)
    buffer = buffer_key(payer, address, elf)
    cost = await deployment_cost(rpc, payer.pubkey(), buffer.pubkey(), elf, deployment)
    shortfall = cost.needed + reserve - cost.balance
    if shortfall > 0:
        missing = f"{shortfall / 10**9:.9f}".rstrip("0").rstrip(".")
        text = f"{payer.pubkey()} holds {cost.balance / 10**9:.4f} SOL, and {missing} are missing"
        fix = f"send it {missing} SOL; the rent for the upload buffer is refunded at the end"
        raise LocalError(text, field="payer", fix=fix)
    if deployment is None:
        return await deploy_program(
            rpc, payer, program, buffer, elf, parallel=DEPLOY_PARALLEL_MAX, on_progress=on_progress
        )
    return await upgrade_program(
        rpc, payer, address, buffer, elf, deployment, parallel=DEPLOY_PARALLEL_MAX, on_progress=on_progress
    )


async def deploy_program(
    rpc: Rpc,
    payer: Keypair,
    program: Keypair,
    buffer: Keypair,
    elf: bytes,
    *,
    parallel: int = 1,
    on_progress: ProgressCallback = lambda uploaded, total: None,
) -> int:
    """Install `elf` at `program`'s address with `payer` as upgrade authority; returns the number of transactions.

    Raises what `send_and_confirm` raises, and LocalError when the buffer's address is taken.
    """
    transaction_count = await upload(rpc, payer, buffer, elf, parallel=parallel, on_progress=on_progress)
    rent = await rpc.rent(PROGRAM_BYTES)
    instructions = loader.install(payer.pubkey(), program.pubkey(), buffer.pubkey(), len(elf), rent)
    await send_and_confirm(rpc, instructions, [payer, program])
    return transaction_count + 1


async def upgrade_program(
    rpc: Rpc,
    authority: Keypair,
    program: Pubkey,
    buffer: Keypair,
    elf: bytes,
    deployment: ProgramData,
    *,
    parallel: int = 1,
    on_progress: ProgressCallback = lambda uploaded, total: None,
    leave_slot: Callable[[Rpc, int], Awaitable[None]] | None = None,
) -> int:
    """Replace the installed code, and return the number of transactions.

    Raises LocalError unless `authority` is the upgrade authority.
    `leave_slot` replaces `wait_for_slot_after` on a cluster whose slots do not advance by themselves.
    """
    leave_slot = leave_slot or wait_for_slot_after
    if deployment.authority != bytes(authority.pubkey()):
        authority_name = (
            base58(deployment.authority) if deployment.authority else "no key (the upgrade authority was revoked)"
        )
        fix = "deploy under a new program key" if deployment.authority is None else "give --payer its key file"
        raise LocalError(
            f"{authority.pubkey()} may not upgrade {program}; {authority_name} may", field="payer", fix=fix
        )
    transaction_count = await upload(rpc, authority, buffer, elf, parallel=parallel, on_progress=on_progress)
    extra_bytes = len(elf) - len(deployment.code)
    if extra_bytes > 0:
        await leave_slot(rpc, deployment.slot)  # the loader allows one change per slot
        await _extend(rpc, authority, program, max(extra_bytes, EXTENSION_MIN_BYTES))
        await leave_slot(rpc, (await rpc.time()).slot)
        transaction_count += 1
    await send_and_confirm(rpc, [loader.upgrade(authority.pubkey(), program, buffer.pubkey())], [authority])
    return transaction_count + 1


async def upload(
    rpc: Rpc,
    payer: Keypair,
    buffer: Keypair,
    elf: bytes,
    *,
    parallel: int = 1,
    on_progress: ProgressCallback = lambda uploaded, total: None,
) -> int:
    """Write `elf` to the buffer, up to `parallel` chunks at a time, and return the number of transactions."""
    account = await rpc.get_account(bytes(buffer.pubkey()))
    buffer_data = b""
    transaction_count = 0
    if account is None:
        rent = await rpc.rent(BUFFER_HEADER_BYTES + len(elf))
        instructions = loader.create_buffer(payer.pubkey(), buffer.pubkey(), len(elf), rent)
        await send_and_confirm(rpc, instructions, [payer, buffer])
        transaction_count += 1
    else:
        buffer_state = loader.read_buffer(account)
        if buffer_state is None or buffer_state[0] != bytes(payer.pubkey()) or len(buffer_state[1]) < len(elf):
            raise LocalError(f"{buffer.pubkey()} is in use", field="buffer", fix="deploy with another payer")
        buffer_data = buffer_state[1]
    offsets = _offsets(elf)
    missing = [
        offset
        for offset in offsets
        if buffer_data[offset : offset + DEPLOY_CHUNK_BYTES] != elf[offset : offset + DEPLOY_CHUNK_BYTES]
    ]
    uploaded_count = len(offsets) - len(missing)
    on_progress(uploaded_count, len(offsets))
    queue = list(reversed(missing))

    async def write_chunks() -> None:
        nonlocal uploaded_count
        while queue:
            offset = queue.pop()
            chunk = elf[offset : offset + DEPLOY_CHUNK_BYTES]
            await send_and_confirm(rpc, [loader.write(buffer.pubkey(), payer.pubkey(), offset, chunk)], [payer])
            uploaded_count += 1
            on_progress(uploaded_count, len(offsets))

    if parallel == 1:
        await write_chunks()
    else:
        try:
            async with trio.open_nursery() as nursery:
                for _ in range(min(parallel, DEPLOY_PARALLEL_MAX)):
                    nursery.start_soon(write_chunks)
        except ExceptionGroup as group:
            raise first_error(group) from None
    return transaction_count + len(missing)


async def give_up_authority(rpc: Rpc, authority: Keypair, program: Pubkey) -> None:
    """Revoke the upgrade authority, which makes `program` permanently immutable."""
    await send_and_confirm(rpc, [loader.give_up_authority(authority.pubkey(), program)], [authority])


async def close_program(rpc: Rpc, authority: Keypair, program: Pubkey, elf: bytes) -> None:
    """Delete a test deployment, or its unfinished upload of `elf`, and return the rent to `authority`.

    The address can never be deployed to again, and what the program's accounts hold is locked for ever.
    """
    owner = authority.pubkey()
    buffer = buffer_key(authority, program, elf).pubkey()
    if await rpc.get_account(bytes(buffer)) is not None:
        try:
            await send_and_confirm(rpc, [loader.close(buffer, owner)], [authority])
        except TransactionFault:  # an installation that was under way may have consumed the buffer
            if await rpc.get_account(bytes(buffer)) is not None:
                raise
    deployment = loader.read_program_data(await rpc.get_account(bytes(program_data_address(program))))
    if deployment is not None:
        await wait_for_slot_after(rpc, deployment.slot)  # the loader allows one change per slot
        await send_and_confirm(rpc, [loader.close(program_data_address(program), owner, program)], [authority])


async def verify_program(rpc: Rpc, program: Pubkey, elf: bytes) -> ProgramData:
    """Wait until the installed code equals `elf`. Raises ChainRejected after CONFIRM_TIMEOUT_S."""
    with trio.move_on_after(CONFIRM_TIMEOUT_S):
        while True:  # the server that answers may be behind the one that took the transactions
            deployment = await program_data(rpc, program)
            if deployment is not None and deployment.holds(elf):
                return deployment
            await trio.sleep(CONFIRM_POLL_MAX_S)
    raise ChainRejected(f"{program} does not hold the code that was sent: deploy again, or use another RPC server")


async def wait_for_slot_after(rpc: Rpc, slot: int) -> None:
    """Wait until the cluster is past `slot`. Raises ChainUnreachable after CONFIRM_TIMEOUT_S."""
    with trio.move_on_after(CONFIRM_TIMEOUT_S):
        while (await rpc.time()).slot <= slot:  # noqa: ASYNC110 (a remote cluster has no event)
            await trio.sleep(CONFIRM_POLL_MAX_S)
        return
    raise ChainUnreachable(f"the cluster has not left slot {slot} for {CONFIRM_TIMEOUT_S:.0f} s")


async def _extend(rpc: Rpc, authority: Keypair, program: Pubkey, extra_bytes: int) -> None:
    """Grow the program data with the unchecked instruction, or else the checked one. The first error is reported."""
    try:
        await send_and_confirm(
            rpc, [loader.extend(authority.pubkey(), program, extra_bytes, checked=False)], [authority]
        )
    except TransactionFault as fault:
        try:
            await send_and_confirm(
                rpc, [loader.extend(authority.pubkey(), program, extra_bytes, checked=True)], [authority]
            )
        except TransactionFault:
            raise fault from None


def _offsets(elf: bytes) -> Sequence[int]:
    return range(0, len(elf), DEPLOY_CHUNK_BYTES)
