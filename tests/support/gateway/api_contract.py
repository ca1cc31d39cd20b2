"""Checks the gateway's JSON responses against its OpenAPI document, as other tests receive them."""

import json
import re
from copy import deepcopy
from functools import cache

import jsonschema_rs

from cyxnode.gateway.description import openapi_document


@cache
def strict_document():
    """Return the document with undescribed keys forbidden. The served one allows a later release to add keys."""
    document = deepcopy(openapi_document())
    for schema in document["components"]["schemas"].values():
        schema.setdefault("additionalProperties", False)
    return document


def without_tuples(document):
    """Describe tuples as arrays of their length. schemathesis 4.32 rejects its own conversion of `prefixItems`."""

    def as_array(schema):
        if "prefixItems" in schema:
            schema["items"] = {"anyOf": schema.pop("prefixItems")}
        return schema

    return json.loads(json.dumps(document), object_hook=as_array)


def template_of(method, path):
    """Return the document's path for a request, or None if no route serves it."""
    for template, operations in openapi_document()["paths"].items():
        if method.lower() in operations and re.fullmatch(re.sub(r"\{\w+\}", "[^/]+", template), path):
            return template
    return None


@cache
def _validator(method, template, status):
    responses = strict_document()["paths"][template][method.lower()]["responses"]
    response = responses["default"] if status >= 400 else responses.get("2XX") or responses[str(status)]
    schema = response["content"]["application/json"].get("schema", {})
    return jsonschema_rs.Draft202012Validator(schema | {"components": strict_document()["components"]})


def check_response(method, path, status, body):
    if template := template_of(method, path):
        _validator(method, template, status).validate(json.loads(body))


def check_httpx_response(response):
    if response.headers.get("content-type") == "application/json":
        check_response(response.request.method, response.url.path, response.status_code, response.read())


def checked(app):
    """Wrap an ASGI application, so that a response fails instead of being sent if the document does not allow it."""

    async def checked_app(scope, receive, send):
        start = {}

        async def check_and_send(message):
            if message["type"] == "http.response.start":
                start.update(message)
            elif (b"content-type", b"application/json") in start.get("headers", ()):
                check_response(scope["method"], scope["path"], start["status"], message["body"])
            await send(message)

        await app(scope, receive, check_and_send)

    return checked_app
