"""Checks the answers, errors and events of all tests against the document of `rpc.discover`.

It sees the methods and event logs of in-memory peers, and what clients in the tests' own process
get from real daemons. Unlike the published schema, it refuses keys that are not declared. It walks
the schema itself, because jsonschema is too slow for tests that poll.
"""

import functools
import json
import sys
from dataclasses import replace
from pathlib import Path

from gossipd import client, events

TESTS = str(Path(__file__).parent)
CLASSES = {
    "string": (str,),
    "integer": (int,),
    "number": (int, float),
    "boolean": (bool,),
    "null": (type(None),),
    "array": (list,),
    "object": (dict,),
}

violations = set()  # since the last test ended
checks_clients = True  # false while a test may run daemons of earlier releases


@functools.cache
def published():
    from daemon.api.methods import declared
    from daemon.control.openrpc import document

    return document(declared(), version="0")


@functools.cache
def published_methods():
    return {method["name"]: method for method in published()["methods"]}


def resolved(reference):
    section, name = reference["$ref"].split("/")[2:]
    return published()["components"][section][name]


def mismatches(value, schema, path):
    """List where a JSON value differs from its schema."""
    if "$ref" in schema:
        return mismatches(value, resolved(schema), path)
    if "allOf" in schema:
        (inner,) = schema["allOf"]
        return mismatches(value, inner, path)
    if "anyOf" in schema:
        by_choice = [mismatches(value, choice, path) for choice in schema["anyOf"]]
        return by_choice[0] if all(by_choice) else []
    if "type" not in schema:
        return []
    if type(value) not in CLASSES[schema["type"]] or value not in schema.get("enum", [value]):
        return [f"{path} is {value!r:.40}, not {schema.get('enum', schema['type'])}"]

    problems = []
    if isinstance(value, list):
        items = schema["items"]
        if not isinstance(items, list):
            items = [items] * len(value)
        if len(items) != len(value):
            return [f"{path} has {len(value)} items, not {len(items)}"]
        for item, inner in zip(value, items, strict=True):
            problems += mismatches(item, inner, f"{path}[]")
    elif isinstance(value, dict):
        problems += [
            f"{path} lacks {key}" for key in schema.get("required", ()) if key not in value
        ]
        for key, item in value.items():
            inner = schema.get("properties", {}).get(key, schema.get("additionalProperties"))
            if inner is None:
                problems.append(f"{path}.{key} is not declared")
            else:
                problems += mismatches(item, inner, f"{path}.{key}")
    return problems


def check_response(name, response):
    method = published_methods().get(name)
    if method is None:
        return
    if "result" in response:
        violations.update(mismatches(response["result"], method["result"]["schema"], name))
        return
    error = response["error"]
    path = f"the error {error['data']['kind']} of {name}"
    schemas = {listed["code"]: listed["data"] for listed in map(resolved, method["errors"])}
    if error["code"] in schemas:
        violations.update(mismatches(error["data"], schemas[error["code"]], path))
    else:
        violations.add(f"{path} is not listed")


def check_event(kind, data):
    schema = published()["x-events"].get(kind)
    if schema is None:
        violations.add(f"the event {kind} is not declared")
    else:
        violations.update(mismatches(data, schema, f"the event {kind}"))


def as_sent(value):
    """Return a value as a client gets it, with null for NaN and infinity."""
    return json.loads(json.dumps(value), parse_constant=lambda _: None)


@functools.cache
def watch_peers():
    """Check what the methods and event logs in this process give out."""
    from daemon.api import methods
    from daemon.control.errors import RpcError
    from daemon.events import EventLog

    about = methods.about
    add = EventLog.add

    def checked_about(declared, subjects):
        method = about(declared, subjects)

        @functools.wraps(method.handler)
        async def handler(*positional, **named):
            try:
                result = await method.handler(*positional, **named)
            except RpcError as error:
                response = {"error": {"code": error.code, "data": error.data}}
                check_response(method.name, as_sent(response))
                raise
            check_response(method.name, as_sent({"result": result}))
            return result

        return replace(method, handler=handler)

    def checked_add(self, kind, data=None):
        event = add(self, kind, data)
        caller = sys._getframe(1)
        while caller.f_code.co_name == "report":
            caller = caller.f_back
        if not caller.f_code.co_filename.startswith(TESTS):  # tests make up events
            check_event(kind, as_sent(event.data))
        return event

    methods.about = checked_about
    EventLog.add = checked_add


def is_checked(target):
    """Whether a client speaks to a daemon of today. The tests' fake servers have no database."""
    return checks_clients and not target.url and (target.socket_path.parent / "state.db").exists()


@functools.cache
def watch_clients():
    """Check what clients in this process get from real daemons."""
    post = client.post
    messages = events.Websocket.__iter__

    def checked_post(target, body):
        text = post(target, body)
        if sys._getframe(1).f_code is client.call.__code__ and is_checked(target):
            name = json.loads(body)["method"]
            response = json.loads(text)
            if response["id"] is not None:  # else the request has reached no method
                check_response(name, response)
            if name == "events.list" and "result" in response:
                for event in response["result"]["events"]:
                    check_event(event["kind"], event["data"])
        return text

    def checked_messages(self):
        for text in messages(self):
            if is_checked(self._target) and (event := json.loads(text).get("params")):
                check_event(event["kind"], event["data"])
            yield text

    client.post = checked_post
    events.Websocket.__iter__ = checked_messages
