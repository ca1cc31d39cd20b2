"""What programs rely on: commands and flags, Python names, job settings, routes, status keys and metrics.

An entry that belongs to another is named `OWNER > PART`. A release promises only the entries that its user docs or its
`--help` show.
"""

import dataclasses
import dis
import inspect
import json
import re
import sys
import typing
from pathlib import Path
from unittest.mock import MagicMock

import click
import msgspec
import trio

import cyxnode
from cyxnode.cli.main import cli
from cyxnode.gateway.app import gateway
from cyxnode.node.metric_table import METRICS
from cyxnode.node.status.page.web import dashboard_routes
from cyxnode.node.status.status import Status
from cyxnode.prepare.jobs.aliases import SYNONYMS

Parameter = inspect.Parameter
PUBLIC_DUNDERS = {f"__{name}__" for name in ("enter", "exit", "aenter", "aexit", "iter", "aiter", "call", "getitem")}
CONSTRUCTED = {"AsyncClient", "Client", "Job", "PredictJob", "Recipe", "ScriptJob"}  # Users only get the other classes.
ROOT = Path(__file__).parents[2]
USER_DOCS = ("README.md", "docs/guides/*.md", "docs/reference/*.md")


class Surface(dict):
    """Today's entries by name."""

    def __init__(self):
        self._add_command("command cyxnode", cli)
        self._described = set()
        exported = {name: getattr(cyxnode, name) for name in cyxnode.__all__}
        for name, one in exported.items():
            if name in CONSTRUCTED or not inspect.isclass(one):
                self._add_callable(f"python cyxnode.{name}", one)
            if inspect.isclass(one):
                self._add_class(one)
            if inspect.isclass(one) and issubclass(one, Exception):
                bases = [base for base in one.__mro__[1:] if not _is_ours(base) or base in exported.values()]
                caught = {
                    "bases": sorted(base.__name__ for base in bases),
                    "exit code": getattr(one, "exit_code", None),
                }
                self[f"python cyxnode.{name} > is caught as"] = caught
        self.update({f"job setting {alias}": {"stands for": setting} for alias, setting in SYNONYMS.items()})
        self.update({f"dashboard GET {route.path}": {} for route in dashboard_routes(MagicMock())})
        self._add_keys("status", Status)
        self._add_routes()
        self.update({f"metric {name}": {"kind": m.kind, "labels": sorted(m.labels)} for name, m in METRICS.items()})

    def _add_command(self, name, command, is_hidden=False):
        is_hidden = is_hidden or command.hidden
        self[name] = {"hidden": True} if is_hidden else {}
        position = 0
        for parameter in command.params:
            position += isinstance(parameter, click.Argument)
            spellings = [*parameter.opts, *parameter.secondary_opts]
            for part in [f"argument {position}"] if isinstance(parameter, click.Argument) else spellings:
                self[f"{name} > {part}"] = _click_properties(parameter)
                if is_hidden or getattr(parameter, "hidden", False):
                    self[f"{name} > {part}"]["hidden"] = True
        if isinstance(command, click.Group):
            context = click.Context(command)
            for word in command.list_commands(context):
                self._add_command(f"{name} {word}", command.get_command(context, word), is_hidden)

    def _add_callable(self, name, function):
        is_async = inspect.iscoroutinefunction(function) or inspect.isasyncgenfunction(function)
        self[name] = {"kind": "async" if is_async else "callable"}
        parameters = [one for one in inspect.signature(function).parameters.values() if one.name != "self"]
        for place, parameter in enumerate(parameters):
            for part, properties in _parameter_properties(function, parameter, place).items():
                self[f"{name} > ({part})"] = properties
        if not inspect.isclass(function):  # what a function returns is public too
            for returned in _classes_in(function, function.__annotations__.get("return")):
                self._add_class(returned)

    def _add_class(self, cls):
        """Add a class with its members. If users only get its instances, add the classes of its fields too."""
        if cls in self._described:
            return
        self._described.add(cls)
        self.setdefault(f"python cyxnode.{cls.__name__}", {"kind": "callable"})
        self._add_members(f"python cyxnode.{cls.__name__}", cls)
        if cls.__name__ in CONSTRUCTED:
            return
        properties = {name: one.fget for name, one in vars(cls).items() if isinstance(one, property)}
        returned = {name: getter.__annotations__.get("return") for name, getter in properties.items()}
        for field, annotation in (inspect.get_annotations(cls) | returned).items():
            for field_class in () if field.startswith("_") else _classes_in(cls, annotation):
                self._add_class(field_class)

    def _add_keys(self, name, annotation):
        for argument in typing.get_args(annotation):
            self._add_keys(name, argument)
        if hasattr(annotation, "__struct_fields__"):
            self[name] = {}
            for field in msgspec.structs.fields(annotation):
                self[f"{name} > {field.encode_name}"] = {}
                self._add_keys(f"{name} > {field.encode_name}", field.type)

    def _add_members(self, name, cls):
        for attribute in _attributes(cls):
            member = getattr(cls, attribute, None)
            entry = f"{name} > {attribute}"
            if inspect.isroutine(member):
                self._add_callable(entry, member)
            else:
                self[entry] = {"kind": "attribute"}

    def _add_run_settings(self, schemas):
        """Add the defaults, ranges and aliases of the settings that flags, files, Python and HTTP share."""
        for kind, schema in schemas.items():
            self[f"run settings {kind}"] = {}
            for name, setting in schema["properties"].items():
                self[f"run settings {kind} > {name}"] = {
                    "required": name in schema["required"],
                    "same as": sorted(setting.get("x-aliases", ())),
                    "min": setting.get("minimum"),
                    "max": setting.get("maximum"),
                    **({"choices": sorted(setting["enum"])} if "enum" in setting else {}),
                    **(_default(setting["default"]) if "default" in setting else {}),
                }

    def _add_routes(self):
        """The app is only inspected and never started, so it needs no network behind it."""
        app = gateway(MagicMock())
        while not hasattr(app, "routes"):
            app = app.app
        (describe,) = (route.endpoint for route in app.routes if route.path == "/openapi.json")
        openapi = json.loads(trio.run(describe, MagicMock()).body)
        for route in app.routes:
            if route.path == "/v1/run_schemas":
                self._add_run_settings(json.loads(trio.run(route.endpoint, MagicMock()).body))
            for method in set(route.methods or ["GET"]) - {"HEAD"}:
                if openapi["paths"].get(route.path_format, {}).get(method.lower(), {}).get("x-private"):
                    continue
                name = f"route {method} " + re.sub(r"\{.*?\}", "{}", route.path)
                self[name] = {}
                forms = _request_forms(openapi, route.path_format, method.lower())
                for field in (field for form in forms for field in form.get("properties", ())):
                    self[f"{name} > {field}"] = {"required": all(field in form.get("required", []) for form in forms)}


def _is_ours(value):
    return (inspect.isclass(value) or inspect.isfunction(value)) and value.__module__.startswith("cyxnode.")


def _default(value):
    """Describe a default, unless it depends on the machine."""
    items = value if isinstance(value, tuple | list) else [value]
    if all(one is None or isinstance(one, str | int | float) for one in items):
        return {"default": list(value) if items is value else value}
    return {}


def _click_properties(parameter):
    info = parameter.to_info_dict()
    kind = info["type"]["param_type"].removesuffix("Range")
    variables = parameter.envvar
    found = {"required": parameter.required, "values": 0 if info.get("is_flag") else parameter.nargs, "type": kind}
    optional = {
        "choices": sorted(map(str, info["type"].get("choices", []))),
        "repeats": parameter.multiple,
        "environment": [variables] if isinstance(variables, str) else sorted(variables or []),
        "top of config.toml": getattr(parameter, "shared", False),
    }
    if kind in ("Int", "Float"):
        found |= {"min": info["type"].get("min"), "max": info["type"].get("max")}
    return found | _default(info["default"]) | {key: value for key, value in optional.items() if value}


def _parameter_properties(function, parameter, place):
    if parameter.kind is Parameter.VAR_POSITIONAL:
        return {"*": {"required": False}}
    if parameter.kind is Parameter.VAR_KEYWORD:
        typed = filter(typing.is_typeddict, _classes_in(function, parameter.annotation))
        keys = [key for one in typed for key in one.__annotations__] or ["**"]
        return {key: {"required": False, "keyword": True} for key in keys}
    found = {"required": parameter.default is Parameter.empty, **_default(parameter.default)}
    if parameter.kind is not Parameter.KEYWORD_ONLY:
        found["place"] = place
    if parameter.kind is not Parameter.POSITIONAL_ONLY:
        found["keyword"] = True
    return {parameter.name: found}


def _classes_in(function, annotation):
    """Return the classes in an annotation. Annotations are strings, and some name imports for type checking only."""
    namespace = vars(sys.modules[function.__module__])
    for value in map(namespace.get, re.findall(r"\w+", str(annotation))):
        yield from (one for one in typing.get_args(value) or [value] if inspect.isclass(one) and _is_ours(one))


def _attributes(cls):
    names = {name for base in filter(_is_ours, cls.__mro__) for name in vars(base)}
    if dataclasses.is_dataclass(cls):
        names.update(field.name for field in dataclasses.fields(cls))
    if inspect.isfunction(vars(cls).get("__init__")):
        names.update(one.argval for one in dis.get_instructions(cls.__init__) if one.opname == "STORE_ATTR")
    return sorted(name for name in names if not name.startswith("_") or name in PUBLIC_DUNDERS)


def _request_forms(openapi, path, method):
    contents = openapi["paths"].get(path, {}).get(method, {}).get("requestBody", {}).get("content", {})
    schemas = [form for one in contents.values() for form in one["schema"].get("anyOf", [one["schema"]])]
    components = openapi["components"]["schemas"]
    return [components[form["$ref"].split("/")[-1]] if "$ref" in form else form for form in schemas]


def _includes(old, new):
    return set(old) <= set(new or [])


COMPATIBLE = {
    "required": lambda old, new: old or not new,
    "choices": lambda old, new: new is None or _includes(old, new),
    "environment": _includes,
    "labels": _includes,
    "bases": _includes,
    "same as": _includes,
    "min": lambda old, new: new is None or (old is not None and new <= old),
    "max": lambda old, new: new is None or (old is not None and new >= old),
    "type": lambda old, new: new in (old, "String") or (old, new) == ("Int", "Float"),
}
"""Properties that may change in ways that no caller notices. All others have to stay equal."""


def breaking_changes(released, today):
    """One line for each way in which a program written against `released` can fail today."""
    found = [f"{name} is gone" for name in released if name not in today]
    for name, properties in today.items():
        if name not in released and properties.get("required") and name.rpartition(" > ")[0] in released:
            found.append(f"{name} is new and required")
        for key, old in released.get(name, {}).items():
            if not COMPATIBLE.get(key, lambda old, new: old == new)(old, properties.get(key)):
                found.append(f"{name}: {key} was {old!r} and is {properties.get(key)!r}")
    return found


def documented(surface, docs):
    """Return the entries that `--help` shows, or whose every name is in the text `docs`."""
    words = set(re.findall(r"\w+", docs))
    routes = {re.sub(r"\{.*?\}", "{}", route) for route in re.findall(r"`([A-Z]+ /.*?)`", docs)}

    def is_shown(name, properties):
        owner, *parts = name.split(" > ")
        kind, _, subject = owner.partition(" ")
        if kind == "command":
            return not properties.get("hidden")
        if kind in ("route", "dashboard") and subject not in routes:
            return False
        if kind in ("python", "metric", "job"):
            parts.append(re.sub(r"^(cyxnode[._]|setting )", "", subject))
        parts = [part for part in parts if part != "is caught as" and part not in PUBLIC_DUNDERS]
        return words.issuperset(re.findall(r"\w+", " ".join(parts)))

    return {name: properties for name, properties in surface.items() if is_shown(name, properties)}


def record(release):
    """Write what today's user docs show, in place of the record of the release before."""
    docs = "\n".join(path.read_text() for pattern in USER_DOCS for path in ROOT.glob(pattern))
    entries = sorted(documented(Surface(), docs).items())
    for earlier in release.parent.glob("*/surface.json"):
        earlier.unlink()
    lines = (f" {json.dumps(name)}: {json.dumps(properties)}" for name, properties in entries)
    (release / "surface.json").write_text("{\n" + ",\n".join(lines) + "\n}\n")
