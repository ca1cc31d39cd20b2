"""The response structs that several groups of routes share."""

from __future__ import annotations

from typing import Generic, Literal, TypeVar

from msgspec import Struct

Item = TypeVar("Item")


class Items(Struct, Generic[Item]):
    """A complete list."""

    data: list[Item]


class Listing(Struct, Generic[Item], kw_only=True):
    """The beginning of a list."""

    object: Literal["list"] = "list"
    data: list[Item]
    has_more: bool


class Deleted(Struct):
    id: str
    deleted: bool = True


class DeletedObject(Deleted, kw_only=True):
    object: Literal["file", "run"]
