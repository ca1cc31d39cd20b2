"""The IDL matches the program, and a client generated from it reads and writes the same bytes as ours."""

from __future__ import annotations

import json
import subprocess
import sys
from dataclasses import asdict
from pathlib import Path
from typing import Any

import pytest
from solders.instruction import Instruction
from solders.pubkey import Pubkey

from cyxnode.ledger.contracts import errors, instructions, layout
from cyxnode.ledger.contracts.instructions import initialise
from cyxnode.ledger.legacy.former import convert
from cyxnode.ledger.runtime.addresses import program_data_address
from cyxnode.protocol.contract import instructions as ix
from cyxnode.protocol.units import Lamports, MicroCyx
from support.chain.contract_world import POOL, PROGRAM, World
from support.chain.former_world import FormerWorld
from support.programs.node_packages import assert_no_registry, node_with

sys.path.insert(0, str(Path(__file__).parents[2] / "scripts"))
import program_accounts
import program_idl

JS = Path(__file__).parent / "js"
RUN_LIMIT_S = 120
ROLES = {(False, False): 0, (False, True): 1, (True, False): 2, (True, True): 3}
"""(signs, is written) as @solana/kit numbers it."""


def test_the_idl_is_in_step_with_the_sources() -> None:
    assert program_idl.IDL.read_text() == program_idl.text(), "run: python scripts/program_idl.py"


def _size(form: dict[str, Any]) -> int:
    match form["kind"]:
        case "numberTypeNode":
            return int(form["format"][1:]) // 8
        case "publicKeyTypeNode":
            return 32
        case "structTypeNode":
            return sum(_size(field["type"]) for field in form["fields"])
        case "arrayTypeNode":
            return _size(form["item"]) * form["count"].get("value", 0)
    return int(form["size"])


def test_structs_of_the_idl_have_the_sizes_of_the_layout() -> None:
    program = program_idl.idl()["program"]
    assert [_size(account["data"]) for account in program["accounts"]] == [
        layout.CONFIG_BYTES, layout.PURSE_BYTES, layout.ROLL_HEAD_BYTES, layout.CONTRACT_BYTES,
    ]  # fmt: skip
    lengths = [sum(_size(one["type"]) for one in instruction["arguments"]) for instruction in program["instructions"]]
    assert lengths == [96, 56, 24, 16, 44, 144, 48, 1, 1, 8, 1, 1, 1, 16, 1]


def _sent(world: World) -> dict[str, Instruction]:
    """Every instruction as the production encoder sends it."""
    contract = world.seated()
    former = FormerWorld()
    for step in former.old_claim, former.old_seat, former.old_judge:
        step()
    job = contract.job
    requests: dict[str, ix.Instruction] = {
        "deposit": ix.Deposit(MicroCyx(1), Lamports(1)), "withdraw": ix.Withdraw(MicroCyx(1), Lamports(1)),
        "stake": ix.Stake(1), "check_in": ix.CheckIn(POOL, 1), "start": world.award(world.terms()),
        "claim": world.claim(contract), "seat": ix.Seat(job), "judge": world.approval(contract),
        "accept": world.acceptance(contract), "notice": ix.Notice(job), "close": ix.Close(job),
        "release": ix.Release(job),
        "cancel_awards": ix.CancelAwards(1),
    }  # fmt: skip
    encoded = {name: world.encode(world.worker, request)[-1] for name, request in requests.items()}
    encoded["convert"] = convert(PROGRAM, world.config, former.raw)
    return {"initialise": initialise(PROGRAM, world.admin.pubkey(), world.config)} | encoded


def test_the_account_table_is_what_the_encoder_sends() -> None:
    world = World(7)
    encoded = _sent(world)
    assert encoded.keys() == program_accounts.ACCOUNTS.keys()
    addresses = {
        "config": layout.config_address(PROGRAM), "vault": layout.vault_address(PROGRAM), "mint": world.mint,
        "program_data": program_data_address(PROGRAM), "roll": layout.registry_address(PROGRAM, POOL),
        "treasury_purse": layout.purse_address(PROGRAM, world.treasury.node_id),
        **{name: Pubkey.from_string(address) for name, address in program_idl.WELL_KNOWN.items()},
    }  # fmt: skip
    for name, entries in program_accounts.ACCOUNTS.items():
        table = [entry.partition(" ")[::2] for entry in entries]
        assert encoded[name].data[0] == getattr(instructions, name.upper())
        metas = encoded[name].accounts[: len(table)]
        more = encoded[name].accounts[len(table) :]
        assert bool(more) == (name in program_accounts.REMAINING_ACCOUNTS)
        for meta, (account, flags) in zip(metas, table, strict=True):
            assert (meta.is_signer, meta.is_writable) == ("s" in flags, "w" in flags), f"{name}: {account}"
            assert account not in addresses or meta.pubkey == addresses[account], f"{name}: {account}"
        assert all(meta.is_writable == program_accounts.REMAINING_ACCOUNTS[name][1] for meta in more)


def test_the_lock_file_names_no_registry() -> None:
    assert_no_registry(JS)
    assert all("^" not in version for version in json.loads((JS / "package.json").read_text())["dependencies"].values())


@pytest.fixture(scope="module")
def node() -> str:
    """Path of a Node that can generate a client."""
    return node_with(JS, "no client was generated from the IDL")


@pytest.mark.long
def test_a_generated_client_reads_and_writes_the_same(node: str, tmp_path: Path) -> None:
    world = World(7)
    contract = world.paid()
    claim = world.encode(world.worker, ix.Claim(contract.job, 2, 7, b"d" * 32))[-1]
    start = world.encode(world.worker, world.award(contract.terms))[-1]
    addresses = {
        "config": layout.config_address(PROGRAM), "purse": layout.purse_address(PROGRAM, world.worker.node_id),
        "roll": layout.registry_address(PROGRAM, POOL), "contract": layout.contract_address(PROGRAM, contract.job),
    }  # fmt: skip
    terms = contract.terms
    client_input = {
        "idl": str(program_idl.IDL), "folder": str(tmp_path), "program": str(PROGRAM), "job": contract.job.hex(),
        "accounts": {name: (world.data(place) or b"").hex() for name, place in addresses.items()},
        "claim": {"accounts": [str(meta.pubkey) for meta in claim.accounts], "digest": (b"d" * 32).hex()},
        "start": {
            "accounts": [str(meta.pubkey) for meta in start.accounts],
            "terms": {
                program_idl.camel(name): value.hex() if isinstance(value, bytes) else value
                for name, value in asdict(terms).items()
            },
        },
    }  # fmt: skip
    (tmp_path / "input.json").write_text(json.dumps(client_input))
    command = [node, str(JS / "client.mjs"), str(tmp_path / "input.json")]
    process = subprocess.run(command, capture_output=True, text=True, timeout=RUN_LIMIT_S, check=False)
    assert process.returncode == 0, process.stderr
    client_output = json.loads(process.stdout)

    assert (client_output["config"]["mint"], client_output["config"]["genesis"]) == (
        str(world.mint),
        world.config.genesis.hex(),
    )
    purse = world.purse(world.worker)
    assert (client_output["purse"]["owner"], client_output["purse"]["stake"]) == (
        str(Pubkey(purse.owner)),
        str(purse.stake),
    )
    assert [place["key"] for place in client_output["roll"]["places"]] == [
        str(Pubkey(p.key)) for p in world.roll().places
    ]
    decoded_contract = client_output["contract"]
    assert decoded_contract["signers"] == [str(Pubkey(juror)) for juror in contract.signers]
    assert (decoded_contract["result"], decoded_contract["terms"]["lastSlot"]) == (
        contract.result.hex(),
        str(terms.last_slot),
    )
    assert client_output["contractPda"] == str(addresses["contract"])
    for name, instruction in (("claim", claim), ("start", start)):
        assert client_output[name]["data"] == bytes(instruction.data).hex()
        roles = [[str(meta.pubkey), ROLES[meta.is_signer, meta.is_writable]] for meta in instruction.accounts]
        assert client_output[name]["accounts"] == roles
    assert sorted(client_output["codes"]) == sorted(errors.ERRORS)
