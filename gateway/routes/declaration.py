"""The one declaration of a route, from which it is served, guarded and described.

    @route("GET", "/v1/runs")
    async def list_runs(runner: Runner, runs: KeyRuns, query: PageQuery) -> Page[Run]:

The handler's signature is part of the declaration. Its `query` struct is parsed from the query string, and its other
arguments are supplied by their types. It returns the struct that its response schema is generated from, or None for
status 204. Only a route that declares `media` returns an ASGI application, such as a file or a stream.
Arguments are supplied in their order, and a `KeyRun` or a `Training` is the one that the path names.
The handler's docstring is written for users: it appears in the OpenAPI document.

A handler reads its own body, because some choose the parser by the body's content. A key of a response that may be
absent is `UNSET`, and all others are required, even if they have a default.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Mapping
from dataclasses import dataclass
from functools import cached_property
from inspect import isfunction
from types import ModuleType, NoneType
from typing import Any, Literal, TypeVar, get_type_hints

from .body import Body

JSON = "application/json"
EVENTS = "text/event-stream"
JSON_LINES = "application/x-ndjson"
BINARY = "application/octet-stream"
Method = Literal["GET", "POST", "PUT", "DELETE"]
Handler = TypeVar("Handler", bound=Callable[..., Awaitable[Any]])


@dataclass(frozen=True, slots=True)
class OwnerOnly:
    """Restricts a route to the home's own key, and words the refusal.

    With `needs_header`, the request itself must carry that key. This excludes download links, the lines of a batch,
    and the local pages that act for the owner under `--no-key`.
    """

    message: str
    fix: str
    needs_header: bool = True


@dataclass(frozen=True, slots=True)
class BodySchema:
    """Describes a request body that no struct parses: a form, or the settings of a job specification."""

    name: str
    build: Callable[[], dict[str, Any]]
    media_type: str = JSON


Access = Literal["public", "key"] | OwnerOnly
RequestBody = Body[Any] | BodySchema


@dataclass(frozen=True)
class Declaration:
    """One route. `route` explains the fields."""

    method: Method
    path: str
    handler: Callable[..., Awaitable[Any]]
    bodies: tuple[RequestBody, ...]
    status: int
    media: tuple[str, ...]
    access: Access
    works_offline: bool
    private: bool
    headers: Mapping[str, str]

    @property
    def documented_path(self) -> str:
        return self.path.replace(":path}", "}")

    @property
    def summary(self) -> str:
        """The first line of the handler's docstring."""
        return (self.handler.__doc__ or "").partition("\n")[0]

    @property
    def details(self) -> list[str]:
        """The further paragraphs of the handler's docstring, each as one line."""
        return [" ".join(paragraph.split()) for paragraph in (self.handler.__doc__ or "").split("\n\n")[1:]]

    @cached_property
    def arguments(self) -> dict[str, Any]:
        """The types of the handler's arguments, by name."""
        return {name: kind for name, kind in get_type_hints(self.handler).items() if name != "return"}

    @cached_property
    def response(self) -> Any:
        """The type of the JSON response, or None if the route declares media types or has no content."""
        kind = NoneType if self.media else get_type_hints(self.handler)["return"]
        return None if kind is NoneType else kind


def route(
    method: Method,
    path: str,
    *bodies: RequestBody,
    status: int = 200,
    media: tuple[str, ...] = (),
    access: Access = "key",
    works_offline: bool = True,
    private: bool = False,
    headers: Mapping[str, str] | None = None,
) -> Callable[[Handler], Handler]:
    """Declare a handler's route. `bodies` are the forms of the request body that the handler reads.

    A route without `works_offline` is refused while a studio has not joined its network, because its work would be
    accepted and then fail in the background. A `private` route serves only the page, and may change in any release.
    """

    def declare(handler: Handler) -> Handler:
        declaration = Declaration(
            method, path, handler, bodies, status, media, access, works_offline, private, headers or {}
        )
        vars(handler).setdefault("declarations", []).insert(0, declaration)
        return handler

    return declare


def declared_in(modules: Iterable[ModuleType]) -> list[Declaration]:
    """Return the routes of the handlers that `modules` define or import, each once."""
    functions = dict.fromkeys(value for module in modules for value in vars(module).values() if isfunction(value))
    return [declaration for function in functions for declaration in getattr(function, "declarations", ())]
