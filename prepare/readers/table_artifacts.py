"""Undoes what storage in a table does to nested objects, and notes where the original cannot be known.

Arrow gives all objects of a column the same keys in the same order, fills the missing ones with null, and stores
integers as floats if another row has a float. A chat template would print all of that. The damage survives `to_json`,
`to_csv` and `to_list`, so it is also recognized by its traces, and the tools' schemas tell what was meant.
"""

from __future__ import annotations

from datetime import date
from typing import Any

from .record import Storage, Struct

_KEEP_EXACT = "to keep such objects exact, write the records with json.dumps, or use the Json feature of datasets"
_NULL_REMOVED = (
    f"a null is removed from a tool, a call or a result, since a table stores a missing key as null; {_KEEP_EXACT}"
)
_NULL_KEPT = "trained with a null that no tool's schema allows; a table may have added it for a missing key"
_WHOLE_FLOAT = f"a number such as 2.0 may have been an integer before a table stored it; {_KEEP_EXACT}"
_KEY_ORDER = f"the keys of a tool, a call or a result have the table's order, which may not be yours; {_KEEP_EXACT}"
_DATE = "a date or time is written in ISO format, since the table no longer has its original text"
_CALL_KEYS = ("tool_calls", "function_call")
_TOOL_KEYS = ("tools", "functions")
_ARGUMENT_KEYS = ("arguments", "parameters")


def without_table_artifacts(value: Any, storage: Storage) -> tuple[Any, list[str]]:
    """Return a record as it was before a table stored it, and notes on what had to be guessed."""
    repair = _Repair(value, storage)
    return repair.layout(value), list(repair.notes)


class _Repair:
    """Repairs one record."""

    def __init__(self, record: Any, storage: Storage) -> None:
        self.notes: dict[str, None] = {}
        self._record = record
        self._storage = storage
        self._schemas: dict[str, Any] | None = None
        self._has_traces: bool | None = None

    def layout(self, value: Any, parent_key: str = "") -> Any:
        """Repair a part of the record's own layout, such as a message, in which null always means "absent"."""
        if isinstance(value, list):
            return [self.layout(item, parent_key) for item in value]
        if not isinstance(value, dict):
            return value
        repaired = {}
        for key, item in value.items():
            if isinstance(item, list | dict):
                repaired[key] = self._nested(item, str(key).lower(), value, parent_key)
            elif item is not None:
                repaired[key] = item
        return repaired

    def _nested(self, value: Any, key: str, parent: dict[str, Any], parent_key: str) -> Any:
        if key in _TOOL_KEYS:
            return self._schema(value)
        if key in _ARGUMENT_KEYS and parent_key in (*_CALL_KEYS, "function", "value"):
            if self._schemas is None:
                self._schemas = _parameter_schemas(self._record)
            return self._data(value, self._schemas.get(str(parent.get("name"))))
        is_result = key in ("content", "value") and _role(parent) in ("tool", "function", "observation", "ipython")
        if is_result or key == "documents":
            return self._data(value, None)
        return self.layout(value, key)

    def _schema(self, value: Any, *, are_properties: bool = False) -> Any:
        """Repair a tool's definition, in which only a default or a constant can be null on purpose."""
        if isinstance(value, list):
            return [self._schema(item) for item in value]
        if not isinstance(value, dict):
            return value
        repaired = {}
        for key, item in value.items():
            if not are_properties and key in ("default", "const", "minimum", "maximum"):
                if item is not None:
                    repaired[key] = self._data(item, value, in_table=self._was_in_table(value))
                elif not self._was_in_table(value):
                    repaired[key] = None
                    self._note(_NULL_KEPT, not _allows(value, "null"))
                else:
                    self._note(_NULL_REMOVED, key in ("default", "const"))
            elif item is not None:
                repaired[key] = self._schema(item, are_properties=key == "properties" and not are_properties)
            elif not self._was_in_table(value):
                repaired[key] = None
                self._note(_NULL_KEPT, True)
        self._note(_KEY_ORDER, are_properties and len(repaired) > 1 and self._was_in_table(value))
        return repaired

    def _data(self, value: Any, schema: Any, *, in_table: bool = False) -> Any:
        """Repair arguments or a result, in which any value can be meant. `schema` is their JSON Schema, if known."""
        schema = schema if isinstance(schema, dict) else {}
        if isinstance(value, list):
            return [self._data(item, schema.get("items"), in_table=in_table) for item in value]
        if isinstance(value, dict):
            return self._data_object(value, schema)
        if isinstance(value, date):
            self._note(_DATE, True)
            return value.isoformat().removesuffix("T00:00:00")
        if in_table and isinstance(value, float) and value.is_integer():
            if _allows(schema, "integer"):
                return int(value)
            self._note(_WHOLE_FLOAT, True)
        return value

    def _data_object(self, value: dict[str, Any], schema: dict[str, Any]) -> dict[str, Any]:
        in_table = self._was_in_table(value)
        is_described = "properties" in schema and not schema.get("additionalProperties")
        properties = schema["properties"] if isinstance(schema.get("properties"), dict) else {}
        required = schema["required"] if isinstance(schema.get("required"), list) else []
        repaired = {}
        for key, item in value.items():
            item_schema = properties.get(key)
            if item is None and in_table and key not in required:
                self._note(_NULL_REMOVED, item_schema is not None or not is_described)
                continue
            self._note(_NULL_KEPT, item is None and not _allows(item_schema, "null"))
            repaired[key] = self._data(item, item_schema, in_table=in_table)
        self._note(_KEY_ORDER, in_table and len(repaired) > 1 and repaired.keys() != {"type", "text"})
        return repaired

    def _was_in_table(self, value: dict[str, Any]) -> bool:
        if self._has_traces is None:
            self._has_traces = self._storage != "arrow" and _has_filled_keys(self._record)
        return self._has_traces or isinstance(value, Struct)

    def _note(self, note: str, applies: bool) -> None:
        if applies:
            self.notes[note] = None


def _role(message: dict[str, Any]) -> str:
    return str(message.get("role") or message.get("from")).lower()


def _has_filled_keys(value: Any) -> bool:
    """Return whether a record has a null that only a table writes: as a user's tool calls, or a property's schema."""
    if isinstance(value, list):
        return any(map(_has_filled_keys, value))
    if not isinstance(value, dict):
        return False
    if _role(value) in ("user", "human") and any(value.get(key, "") is None for key in _CALL_KEYS):
        return True
    if value.get("type") == "object" and isinstance(properties := value.get("properties"), dict):
        return None in properties.values() or any(map(_has_filled_keys, properties.values()))
    return any(map(_has_filled_keys, value.values()))


def _parameter_schemas(record: Any) -> dict[str, Any]:
    """Return the schema of each tool's arguments, by the tool's name."""
    schemas = {}
    for name, tools in record.items() if isinstance(record, dict) else ():
        for tool in tools if str(name).lower() in _TOOL_KEYS and isinstance(tools, list) else ():
            if isinstance(tool, dict) and isinstance(function := tool.get("function") or tool, dict):
                schemas[str(function.get("name"))] = function.get("parameters")
    return schemas


def _allows(schema: Any, type_name: str) -> bool:
    if not isinstance(schema, dict):
        return False
    types = schema["type"] if isinstance(schema.get("type"), list) else [schema.get("type")]
    alternatives = schema["anyOf"] if isinstance(schema.get("anyOf"), list) else []
    is_nullable = type_name == "null" and bool(schema.get("nullable"))
    return type_name in types or is_nullable or any(_allows(item, type_name) for item in alternatives)
