"""A client of the JSON API that checks every response against docs/openapi.json."""

import http.client
import json
import re
import ssl
from pathlib import Path
from urllib.parse import urlencode

import jsonschema

DOCS = Path(__file__).parents[2] / "docs"
OPENAPI = json.loads((DOCS / "openapi.json").read_text())
ROUTES = {f"{method.upper()} {path}" for path, methods in OPENAPI["paths"].items() for method in methods}


def closed(schema):
    """Returns a schema that also rejects the fields that it does not describe."""
    if isinstance(schema, list):
        return [closed(it) for it in schema]
    if not isinstance(schema, dict):
        return schema
    schema = {key: closed(value) for key, value in schema.items()}
    return {**schema, "additionalProperties": False} if "properties" in schema else schema


COMPONENTS = closed(OPENAPI["components"])


def check(schema, values):
    validator = jsonschema.Draft202012Validator({"allOf": [schema], "components": COMPONENTS})
    for value in values:
        validator.validate(value)


def operation(method, path):
    for template, methods in OPENAPI["paths"].items():
        if re.fullmatch(re.sub(r"\{\w+\}", "[^/]+", template), path.split("?")[0]):
            return methods[method.lower()]
    raise AssertionError(f"{path} is not described")


class Api:
    def __init__(self, address, ca=None, headers=None):
        self.address, self.ca, self.headers = address, ca, headers or {}
        self.tls = ca and ssl.create_default_context(cafile=ca)

    def using(self, **headers):
        return Api(self.address, self.ca, {name.replace("_", "-"): value for name, value in headers.items()})

    def open(self, method, path, body=None, **query):
        """Returns the response without reading it."""
        if self.tls:
            connection = http.client.HTTPSConnection(self.address, timeout=90, context=self.tls)
        else:
            connection = http.client.HTTPConnection(self.address, timeout=90)
        path += ("&" if "?" in path else "?") + urlencode(query) if query else ""
        body = json.dumps(body) if isinstance(body, dict) else body
        connection.request(method, path, body, {"Connection": "close", **self.headers})
        return connection.getresponse()

    def send(self, method, path, body=None, **query):
        """Returns the status, and the object, the lines or the bytes of the response."""
        with self.open(method, path, body, **query) as response:
            data, kind = response.read(), response.getheader("content-type")
        if response.status != 200:
            check({"$ref": "#/components/schemas/ErrorJson"}, [json.loads(data)])
            return response.status, json.loads(data)
        described = operation(method, path)
        if isinstance(body, dict) and body:
            check(described["requestBody"]["content"]["application/json"]["schema"], [without_extras(body)])
        content = described["responses"]["200"]["content"][kind]
        if "schema" not in content:
            return 200, data
        values = [json.loads(line) for line in data.splitlines()]
        check(content["schema"], values[:20] + values[20:][-20:])
        return 200, values[0] if kind == "application/json" else values

    def ok(self, method, path, body=None, **query):
        status, answer = self.send(method, path, body, **query)
        assert status == 200, (path, answer)
        return answer

    def get(self, path, **query):
        return self.ok("GET", path, **query)

    def post(self, path, body=None, **query):
        return self.ok("POST", path, body, **query)

    def error(self, method, path, body=None, **query):
        status, answer = self.send(method, path, body, **query)
        assert status != 200, answer
        return status, answer["error"]

    def read(self, topic, **query):
        """Returns the records of a read, and its last line."""
        lines = self.get(f"/v1/topics/{topic}/records", **query)
        return [line for line in lines if "offset" in line], lines[-1]["end"]

    def produce(self, topic, *records):
        return self.post(f"/v1/topics/{topic}/produce", {"records": list(records)})["records"]


def without_extras(body):
    """Removes the fields that a record has only when it is read."""
    extras = {"topic", "offset", "timestamp", "value_bytes", "decoded", "amqp_properties", "decoded_key"}
    records = [{key: value for key, value in it.items() if key not in extras} for it in body.get("records", [])]
    return {**body, "records": records} if records else body
