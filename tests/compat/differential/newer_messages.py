"""Encodes and decodes the messages that kafka-python lacks, with kio."""

import dataclasses
import io
import re
import typing
from datetime import timedelta
from importlib import import_module

from kio.serial import entity_reader, entity_writer

MILLISECOND = timedelta(milliseconds=1)


def message(api, version, side):
    name = re.sub("(?<=.)([A-Z])", r"_\1", api).lower()
    return getattr(import_module(f"kio.schema.{name}.v{version}.{side.lower()}"), api + side)


def build(kind, value):
    """Turns nested dictionaries into a message. Skips the fields that its version lacks."""
    if isinstance(value, list):
        return tuple(build(kind, it) for it in value)
    while typing.get_args(kind):
        kind = typing.get_args(kind)[0]
    if isinstance(value, dict):
        return kind(**{it.name: build(it.type, value[it.name]) for it in dataclasses.fields(kind) if it.name in value})
    return value * MILLISECOND if issubclass(kind, timedelta) else value


def unpack(value):
    if dataclasses.is_dataclass(value):
        return {it.name + "_ms" * isinstance(getattr(value, it.name), timedelta): unpack(getattr(value, it.name)) for it in dataclasses.fields(value)}
    if isinstance(value, tuple):
        return [unpack(it) for it in value]
    return value // MILLISECOND if isinstance(value, timedelta) else value


def encode(api, version, fields):
    kind, out = message(api, version, "Request"), io.BytesIO()
    header = kind.__header_schema__(request_api_key=kind.__api_key__, request_api_version=version, correlation_id=0, client_id="differential")
    for part in (header, build(kind, fields)):
        entity_writer(type(part))(out, part)
    return out.tell().to_bytes(4) + out.getvalue()


def decode(api, version, response):
    kind = message(api, version, "Response")
    _, start = entity_reader(kind.__header_schema__)(response, 0)
    return unpack(entity_reader(kind)(response, start)[0])
