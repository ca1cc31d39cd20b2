"""The IDL says what the program is; a client generated from it reads and writes the same as ours."""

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
    lengths = [sum(_size(one["type"]) for one in made["arguments"]) for made in program["instructions"]]
    assert lengths == [96, 56, 24, 16, 44, 144, 48, 1, 1, 8, 1, 1, 1, 16, 1]


def _sent(world: World) -> dict[str, Instruction]:
    """Every instruction as the production encoder sends it."""
    contract, former = world.seated(), FormerWorld()
    for step in former.old_claim, former.old_seat, former.old_judge:
        step()
    job = contract.job
    wishes: dict[str, ix.Instruction] = {
        "deposit": ix.Deposit(MicroCyx(1), Lamports(1)), "withdraw": ix.Withdraw(MicroCyx(1), Lamports(1)),
        "stake": ix.Stake(1), "check_in": ix.CheckIn(POOL, 1), "start": world.award(world.terms()),
        "claim": world.claim(contract), "seat": ix.Seat(job), "judge": world.approval(contract),
        "accept": world.acceptance(contract), "notice": ix.Notice(job), "close": ix.Close(job),
        "release": ix.Release(job),
        "cancel_awards": ix.CancelAwards(1),
    }  # fmt: skip
    sent = {name: world.encode(world.worker, wish)[-1] for name, wish in wishes.items()}
    sent["convert"] = convert(PROGRAM, world.config, former.raw)
    return {"initialise": initialise(PROGRAM, world.admin.pubkey(), world.config)} | sent


def test_the_account_table_is_what_the_encoder_sends() -> None:
    world = World(7)
    sent = _sent(world)
    assert sent.keys() == program_accounts.ACCOUNTS.keys()
    places = {
        "config": layout.config_address(PROGRAM), "vault": layout.vault_address(PROGRAM), "mint": world.mint,
        "program_data": program_data_address(PROGRAM), "roll": layout.registry_address(PROGRAM, POOL),
        "treasury_purse": layout.purse_address(PROGRAM, world.treasury.node_id),
        **{name: Pubkey.from_string(address) for name, address in program_idl.WELL_KNOWN.items()},
    }  # fmt: skip
    for name, entries in program_accounts.ACCOUNTS.items():
        table = [entry.partition(" ")[::2] for entry in entries]
        assert sent[name].data[0] == getattr(instructions, name.upper())
        metas, more = sent[name].accounts[: len(table)], sent[name].accounts[len(table) :]
        assert bool(more) == (name in program_accounts.REMAINING_ACCOUNTS)
        for meta, (account, flags) in zip(metas, table, strict=True):
            assert (meta.is_signer, meta.is_writable) == ("s" in flags, "w" in flags), f"{name}: {account}"
            assert account not in places or meta.pubkey == places[account], f"{name}: {account}"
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
    places = {
        "config": layout.config_address(PROGRAM), "purse": layout.purse_address(PROGRAM, world.worker.node_id),
        "roll": layout.registry_address(PROGRAM, POOL), "contract": layout.contract_address(PROGRAM, contract.job),
    }  # fmt: skip
    terms = contract.terms
    said = {
        "idl": str(program_idl.IDL), "folder": str(tmp_path), "program": str(PROGRAM), "job": contract.job.hex(),
        "accounts": {name: (world.data(place) or b"").hex() for name, place in places.items()},
        "claim": {"accounts": [str(meta.pubkey) for meta in claim.accounts], "digest": (b"d" * 32).hex()},
        "start": {
            "accounts": [str(meta.pubkey) for meta in start.accounts],
            "terms": {
                program_idl.camel(name): value.hex() if isinstance(value, bytes) else value
                for name, value in asdict(terms).items()
            },
        },
    }  # fmt: skip
    (tmp_path / "input.json").write_text(json.dumps(said))
    command = [node, str(JS / "client.mjs"), str(tmp_path / "input.json")]
    ran = subprocess.run(command, capture_output=True, text=True, timeout=RUN_LIMIT_S, check=False)
    assert ran.returncode == 0, ran.stderr
    found = json.loads(ran.stdout)

    assert (found["config"]["mint"], found["config"]["genesis"]) == (str(world.mint), world.config.genesis.hex())
    purse = world.purse(world.worker)
    assert (found["purse"]["owner"], found["purse"]["stake"]) == (str(Pubkey(purse.owner)), str(purse.stake))
    assert [place["key"] for place in found["roll"]["places"]] == [str(Pubkey(p.key)) for p in world.roll().places]
    kept = found["contract"]
    assert kept["signers"] == [str(Pubkey(juror)) for juror in contract.signers]
    assert (kept["result"], kept["terms"]["lastSlot"]) == (contract.result.hex(), str(terms.last_slot))
    assert found["contractPda"] == str(places["contract"])
    for name, made in (("claim", claim), ("start", start)):
        assert found[name]["data"] == bytes(made.data).hex()
        roles = [[str(meta.pubkey), ROLES[meta.is_signer, meta.is_writable]] for meta in made.accounts]
        assert found[name]["accounts"] == roles
    assert sorted(found["codes"]) == sorted(errors.ERRORS)
