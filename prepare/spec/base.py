"""Defines `Spec`, which parses, checks, overrides and resolves the settings that its subclasses declare.

A specification is flat. Flags, Python keywords and the extra fields of OpenAI's clients are flat too, so nested structs
would give each setting a second address.
"""

from __future__ import annotations

import os
from collections.abc import Collection, Iterator, Mapping
from dataclasses import replace
from functools import cache
from pathlib import Path
from typing import Any, ClassVar, Self, get_type_hints

import msgspec
from msgspec import UNSET

from ...protocol.errors import LocalError
from ..readers.data_file import split_options
from .aliases import UNSUPPORTED, is_same, normal_key, translate
from .checks import nearest
from .overrides import overlay
from .setting import TABLES, Setting, only_given


class Spec(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, repr_omit_defaults=True):
    """Settings as plain data. Each field is annotated with its `Setting`, and is UNSET unless it was given.

    Creating a spec checks its values, and raises LocalError. It reads no file.
    """

    kind: ClassVar[str]
    unknown_message: ClassVar[str] = "is not a training setting"
    adjustments: ClassVar[Mapping[str, Mapping[str, Any]]] = {}  # Changes to the inherited declarations.
    python_names: ClassVar[tuple[str, ...]] = ()  # Keywords that only serve Python objects.
    hints: ClassVar[Mapping[str, str]] = {}  # The fixes for names that are not settings.

    def __post_init__(self) -> None:
        for name, setting in self.settings().items():
            value = getattr(self, name)
            if value is None:  # Python switches clipping off with None, which TOML cannot hold.
                value = 0 if name == "clip" else UNSET
            msgspec.structs.force_setattr(self, name, UNSET if value is UNSET else setting.type.check(name, value))

    @classmethod
    @cache
    def settings(cls) -> Mapping[str, Setting]:
        """Return the declaration of each field, beginning with those that are specific to this class."""
        hints = get_type_hints(cls, include_extras=True)
        names = [name for base in cls.__mro__ for name in getattr(base, "__annotations__", ())]
        return {
            name: replace(hints[name].__metadata__[0], **cls.adjustments.get(name, {}))
            for name in (*names, *cls.__struct_fields__)
            if name in cls.__struct_fields__
        }

    @classmethod
    @cache
    def synonyms(cls) -> Mapping[str, str]:
        """Return the setting that each alias stands for."""
        return {alias: name for name, setting in cls.settings().items() for alias in setting.aliases}

    @classmethod
    @cache
    def names(cls) -> frozenset[str]:
        """Return the names of all settings and their aliases."""
        return frozenset((*cls.settings(), *cls.synonyms()))

    @classmethod
    def parse(cls, document: Mapping[str, Any]) -> Self:
        """Read settings and aliases from the top level of a document and from its tables. None means not given."""
        return cls.parse_sections({"": document})

    @classmethod
    def parse_sections(cls, sections: Mapping[str, Mapping[str, Any]]) -> Self:
        """Read settings from several parts of a request, which are keyed by the path that errors cite."""
        values, paths = cls.flatten(sections)
        return cls._build(values, paths)[0]

    @classmethod
    def from_keywords(cls, keywords: Mapping[str, Any]) -> tuple[Self, dict[str, Any]]:
        """Split the keywords of a Python call into a spec and the objects that it cannot hold, such as datasets."""
        values, paths = cls.flatten({"": only_given(**keywords)}, cls.python_names)
        return cls._build(values, paths, with_objects=True)

    @classmethod
    def flatten(
        cls, sections: Mapping[str, Mapping[str, Any]], other_names: Collection[str] = ()
    ) -> tuple[dict[str, Any], dict[str, str]]:
        """Return the unchecked values by key, and the path of each key. Raises LocalError for an unknown key."""
        values: dict[str, Any] = {}
        paths: dict[str, str] = {}
        for prefix, section in sections.items():
            for key, path, value in _entries(prefix, section, TABLES):
                if key not in cls.names() and key not in UNSUPPORTED and key not in other_names:
                    raise LocalError(cls.unknown_message, field=path, fix=cls._fix_for(key))
                if values.get(key) is None:
                    values[key] = value
                    paths[key] = path
                elif value is not None and not is_same(values[key], value):
                    raise LocalError(f"conflicts with {paths[key]}", field=path, fix="give only one of the two")
        return values, paths

    @classmethod
    def _fix_for(cls, key: str) -> str:
        if key in cls.hints:
            return cls.hints[key]
        if key in TABLES:
            return "move this table to the top level"
        if suggestion := nearest(key[:60], cls.names() | {*TABLES}, cutoff=0.72):
            return f"rename it to {suggestion}"
        return "leave it out; docs/reference/settings.md lists the settings"

    @classmethod
    def _build(
        cls, values: Mapping[str, Any], paths: Mapping[str, str], *, with_objects: bool = False
    ) -> tuple[Self, dict[str, Any]]:
        synonyms = cls.synonyms()
        values = {key: value for key, value in values.items() if value is not None or synonyms.get(key, key) == "clip"}
        try:
            settings = translate(values, synonyms)
            objects = {name: value for name, value in settings.items() if with_objects and cls._is_object(name, value)}
            return cls(**{name: value for name, value in settings.items() if name not in objects}), objects
        except LocalError as error:
            name = synonyms.get(error.field, error.field)
            keys = [error.field] if error.field in values else [key for key in values if synonyms.get(key) == name]
            path = paths.get(keys[0], keys[0]) if len(keys) == 1 else error.field
            raise LocalError(error.message, field=path, fix=error.fix) from None

    @classmethod
    def _is_object(cls, name: str, value: Any) -> bool:
        setting = cls.settings().get(name)
        return setting is None or (setting.takes_objects and not setting.type.is_plain(value))

    def given(self) -> dict[str, Any]:
        """Return the settings that are set, as a flat JSON document that `parse` reads back."""
        return {
            name: list(value) if isinstance(value, tuple) else value
            for name in self.settings()
            if (value := getattr(self, name)) is not UNSET
        }

    def value(self, name: str) -> Any:
        """Return a setting's value, or else its default, or None if it has neither."""
        if (value := getattr(self, name)) is not UNSET:
            return value
        setting = self.settings()[name]
        if setting.default is None or (setting.default_applies is not None and not setting.default_applies(self)):
            return None
        return setting.type.check(name, setting.default)

    def check_complete(self, objects: Collection[str] = ()) -> None:
        """Raise LocalError if a required setting is neither given nor among the names of `objects`."""
        for name, setting in self.settings().items():
            if setting.is_required and getattr(self, name) is UNSET and name not in objects:
                raise LocalError("is missing", field=name, fix=f"give {setting.type.description}")

    def updated(self, changes: Mapping[str, Any], given: Collection[str] | None = None) -> Self:
        """Return a copy with `changes`, which are written as for `parse`. UNSET or None removes a setting.

        For a resolved spec, `given` names the settings that the user chose. The other values are defaults, which are
        dropped if they depend on a changed setting: alpha then follows a new rank, as it would in a new command.
        """
        values, paths = self.flatten({"": changes})
        spec = self._build(overlay(self.given(), values, self.synonyms()), paths)[0]
        if given is None:
            return spec
        chosen = {*given, *(self.synonyms().get(key, key) for key in values)}
        changed = {name for name in self.settings() if getattr(self, name) != getattr(spec, name)}
        stale = {name for name, setting in self.settings().items() if changed.intersection(setting.follows)} - chosen
        return type(self)(**{name: value for name, value in spec.given().items() if name not in stale})

    def resolved(self, **decided: Any) -> Self:
        """Return a spec that orders the same job from any folder, with its defaults written out.

        `decided` holds the values that were chosen while the job was prepared. Output folders are dropped, so that
        repeating a run does not overwrite its results.
        """
        spec = type(self)(**self.given() | {name: value for name, value in decided.items() if value is not None})
        values = {}
        for name, setting in self.settings().items():
            value = getattr(spec, name) if setting.is_local or setting.is_default_implicit else spec.value(name)
            if (
                setting.is_path
                and isinstance(value, str)
                and os.path.exists(os.path.expanduser(split_options(value)[0]))
            ):
                value = Path(os.path.expanduser(value)).absolute()
            if value is not None and not (setting.is_local and setting.is_path):
                values[name] = value
        return type(self)(**values)


def _entries(prefix: str, section: Any, tables: Collection[str]) -> Iterator[tuple[str, str, Any]]:
    """Yield the key, path and value of each entry of a section and of its `tables`."""
    if not isinstance(section, Mapping):
        raise LocalError(f"{section!r:.60} is not a table", field=prefix or "settings", fix="give settings by name")
    for name, value in section.items():
        key = normal_key(str(name)).replace("-", "_")
        printable_name = ascii(str(name)[:60])[1:-1] or '""'
        path = f"{prefix}.{printable_name}" if prefix else printable_name
        if key not in tables:
            yield key, path, value
        elif value is not None:
            yield from _entries(path, value, ())
