"""Writes ledger/program/contracts.codama.json, the program's IDL: `python scripts/program_idl.py`, or `--check`.

Accounts and arguments are read from layout.h, whose comments a test verifies. Errors come from errors.h, and their
texts from `ledger/contracts/errors.py`. Clients in other languages are generated from it with Codama.
"""

from __future__ import annotations

import json
import re
import sys
from collections.abc import Container
from pathlib import Path
from typing import Any

from program_accounts import ACCOUNTS, REMAINING_ACCOUNTS

from cyxnode.ledger.contracts.errors import ERRORS

FOLDER = Path(__file__).resolve().parent.parent / "ledger" / "program"
IDL = FOLDER / "contracts.codama.json"
HEADERS = FOLDER / "contracts"
PLACEHOLDER = "CyxContracts1111111111111111111111111111111"
"""Every network deploys the program at an address of its own: clients pass theirs."""
PUBLIC_KEYS = {"mint", "vault", "treasury", "owner", "key", "requester", "worker", "jury", "signers"}
WELL_KNOWN = {
    "token_program": "TokenkegQfeZyiNwAJbNbGKPFXCWuBvf9Ss623VQ5DA",
    "system_program": "11111111111111111111111111111111",
    "slot_hashes": "SysvarS1otHashes111111111111111111111111111",
    "instructions_sysvar": "Sysvar1nstructions1111111111111111111111111",
}
Json = dict[str, Any]


def camel(name: str) -> str:
    """Convert snake_case to camelCase."""
    head, *rest = name.lower().split("_")
    return head + "".join(word.capitalize() for word in rest)


def _number(form: str) -> Json:
    return {"kind": "numberTypeNode", "format": form, "endian": "le"}


def _bytes(size: int) -> Json:
    return {"kind": "fixedSizeTypeNode", "size": size, "type": {"kind": "bytesTypeNode"}}


def _struct(name: str) -> Json:
    members = [{"kind": "structFieldTypeNode", "name": camel(n), "docs": d, "type": t} for n, t, d in fields(name)]
    return {"kind": "structTypeNode", "fields": members}


def _type(form: str, name: str, count: int | None) -> Json:
    if name.startswith("pad"):
        return _bytes({"u8": 1, "u16": 2, "u32": 4}[form] * (count or 1))
    key = {"kind": "publicKeyTypeNode"} if name in PUBLIC_KEYS else _bytes(32)
    if form == "Key":
        element = key
    elif form.islower():
        element = _number(form)
    else:
        element = _struct(form)
    if count is None:
        return element
    return {"kind": "arrayTypeNode", "item": element, "count": {"kind": "fixedCountNode", "value": count}}


def fields(struct: str) -> list[tuple[str, Json, list[str]]]:
    """Return the name, type node and documentation of each field of a struct in layout.h."""
    header = (HEADERS / "layout.h").read_text()
    block = next(
        body
        for body, struct_name in re.findall(
            r"typedef struct \{[^\n]*\n((?:(?!typedef).)*?)\}[^;]*?(\w+);", header, re.S
        )
        if struct_name == struct
    )
    constants = {name: int(value) for name, value in re.findall(r"#define (\w+) (\d+)", header)}
    members = []
    for form, names, comment in re.findall(r"/\*\s+\d+ \*/ (\w+) ([^;]+); *(?:/\* (.*?) \*/)?", block):
        for name, count in re.findall(r"(\w+)(?:\[(\w+)\])?", names):
            length = None
            if count:
                length = constants[count] if count in constants else int(count)
            members.append((name, _type(form, name, length), [comment] if comment else []))
    return members


def _fixed(kind: str, tag: int, version: int) -> dict[str, Json]:
    """Return the values of the fields that a client cannot choose: the tag and an account's version."""
    numbers = {"tag": tag} | ({"version": version} if kind == "structFieldTypeNode" else {})
    return {name: {"kind": "numberValueNode", "number": number} for name, number in numbers.items()}


def _members(kind: str, struct: str, tag: int, version: int = 0) -> list[Json]:
    members = []
    for name, form, docs in fields(struct) if struct else [("tag", _number("u8"), [])]:
        entry: Json = {"kind": kind, "name": camel(name), "docs": docs, "type": form}
        value = _fixed(kind, tag, version).get(name)
        if name.startswith("pad"):
            value = {"kind": "bytesValueNode", "data": "00" * form["size"], "encoding": "base16"}
        members.append(entry | ({"defaultValue": value, "defaultValueStrategy": "omitted"} if value else {}))
    return members


def _discriminators() -> list[Json]:
    return [{"kind": "fieldDiscriminatorNode", "name": "tag", "offset": 0}]


def _account(name: str, tag: int, version: int, size: int) -> Json:
    members = _members("structFieldTypeNode", name, tag, version)
    node: Json = {
        "kind": "accountNode",
        "name": name.lower(),
        "docs": [],
        "data": {"kind": "structTypeNode", "fields": members},
        "pda": {"kind": "pdaLinkNode", "name": name.lower()},
        "discriminators": _discriminators(),
    }
    if name != "Roll":
        return node | {"size": size}
    places = {"kind": "arrayTypeNode", "item": _struct("Place"), "count": {"kind": "remainderCountNode"}}
    members.append({"kind": "structFieldTypeNode", "name": "places", "docs": ["to the account's end"], "type": places})
    return node


def _pda(name: str, seed_name: str | None) -> Json:
    text = {"kind": "stringTypeNode", "encoding": "utf8"}
    seeds: list[Json] = [
        {"kind": "constantPdaSeedNode", "type": text, "value": {"kind": "stringValueNode", "string": name}}
    ]
    if seed_name:
        form = {"kind": "publicKeyTypeNode"} if seed_name in PUBLIC_KEYS else _bytes(32)
        seeds.append({"kind": "variablePdaSeedNode", "name": camel(seed_name), "docs": [], "type": form})
    return {"kind": "pdaNode", "name": camel(name), "docs": [], "seeds": seeds}


def _instruction(name: str, tag: int, structs: Container[str]) -> Json:
    accounts = []
    struct = "".join(word.capitalize() for word in name.split("_")) + "Data"
    for entry in ACCOUNTS[name]:
        account, _, flags = entry.partition(" ")
        node: Json = {
            "kind": "instructionAccountNode",
            "name": camel(account),
            "isWritable": "w" in flags,
            "isSigner": "s" in flags,
            "isOptional": False,
            "docs": [],
        }
        if account in WELL_KNOWN:
            node["defaultValue"] = {"kind": "publicKeyValueNode", "publicKey": WELL_KNOWN[account]}
        accounts.append(node)
    node = {
        "kind": "instructionNode",
        "name": camel(name),
        "docs": [],
        "optionalAccountStrategy": "omitted",
        "accounts": accounts,
        "discriminators": _discriminators(),
        "arguments": _members("instructionArgumentNode", struct if struct in structs else "", tag),
    }
    if name in REMAINING_ACCOUNTS:
        docs, writable = REMAINING_ACCOUNTS[name]
        value = {"kind": "argumentValueNode", "name": "more"}
        node["remainingAccounts"] = [
            {
                "kind": "instructionRemainingAccountsNode",
                "isOptional": True,
                "isWritable": writable,
                "docs": [docs],
                "value": value,
            }
        ]
    return node


def idl() -> Json:
    """Return the whole IDL as Codama's root node."""
    header = (HEADERS / "layout.h").read_text()
    errors = (HEADERS / "errors.h").read_text()
    numbers = {name: int(value, 0) for name, value in re.findall(r"\b([A-Z_]+) = (0x[0-9A-F]+|\d+)\b", header)}
    sizes = {name: int(size) for name, size in re.findall(r"\}[^;\n]* (\w+); /\* (\d+)", header)}
    version = numbers["CONTRACT_VERSION"]
    layout = numbers["LAYOUT_VERSION"]
    program = {
        "kind": "programNode",
        "name": "cyxContracts",
        "docs": [],
        "publicKey": PLACEHOLDER,
        "version": f"{version}.0.0",
        "accounts": [
            _account(name, numbers[f"{name.upper()}_TAG"], version if name == "Contract" else layout, sizes[name])
            for name in ("Config", "Purse", "Roll", "Contract")
        ],
        "instructions": [_instruction(name, numbers[name.upper()], sizes) for name in ACCOUNTS],
        "definedTypes": [],
        "pdas": [
            _pda("config", None),
            _pda("vault", None),
            _pda("purse", "owner"),
            _pda("roll", "pool"),
            _pda("contract", "job"),
        ],
        "errors": [
            {"kind": "errorNode", "name": camel(name), "code": int(code), "message": ERRORS[int(code)], "docs": []}
            for name, code in re.findall(r"\bE_([A-Z_0-9]+) = (\d+)", errors)
        ],
    }
    return {"kind": "rootNode", "standard": "codama", "version": "1.9.0", "program": program, "additionalPrograms": []}


def text() -> str:
    """Return the content of the IDL file."""
    return json.dumps(idl(), indent=1) + "\n"


def main(arguments: list[str]) -> int:
    """Write the IDL. With `--check`, only return 1 if the file is out of date."""
    if "--check" in arguments:
        return int(not IDL.exists() or IDL.read_text() != text())
    IDL.write_text(text())
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
