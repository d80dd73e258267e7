"""Turn objects into the values of records and back. All but `Json` use the schema registry, and need an extra of the package.

Decode inside a handler or a loop, so that a bad value fails only its own message.
"""

import importlib
import json
from collections.abc import Mapping
from types import ModuleType
from typing import Any

from ._native import Output, Record

__all__ = ["Avro", "Json", "JsonSchema", "Protobuf"]


class Json:
    """JSON without a schema. A null value decodes to None."""

    def encode(self, value: object) -> bytes:
        # Other languages cannot read NaN.
        return json.dumps(value, allow_nan=False, ensure_ascii=False, separators=(",", ":")).encode()

    def decode(self, record: Record | Output) -> Any:
        return None if record.value is None else json.loads(record.value)


class _Registered[T]:
    """The values of one topic. The first call for each schema asks the registry and blocks, also under asyncio."""

    _serializer: Any
    _deserializer: Any

    def __init__(self, registry: str | Mapping[str, Any], topic: str, extra: str, module: str) -> None:
        self._format = _load(f"schema_registry.{module}", extra)
        settings = {"url": registry} if isinstance(registry, str) else dict(registry)
        self._registry = _load("schema_registry", extra).SchemaRegistryClient(settings)
        self._context = _load("serialization", extra).SerializationContext(topic, "value")

    def encode(self, value: T) -> bytes:
        encoded: bytes = self._serializer(value, self._context)
        return encoded

    def decode(self, record: Record | Output) -> T | None:
        decoded: T | None = self._deserializer(record.value, self._context)
        return decoded


class Avro(_Registered[Any]):
    """`registry` is a URL, or the settings of confluent-kafka's `SchemaRegistryClient`. Values are read as `schema` describes them."""

    def __init__(self, registry: str | Mapping[str, Any], topic: str, schema: str) -> None:
        super().__init__(registry, topic, "avro", "avro")
        self._serializer = self._format.AvroSerializer(self._registry, schema)
        self._deserializer = self._format.AvroDeserializer(self._registry, schema)


class JsonSchema(_Registered[Any]):
    """Like `Avro`, for JSON that a schema validates."""

    def __init__(self, registry: str | Mapping[str, Any], topic: str, schema: str) -> None:
        super().__init__(registry, topic, "json-schema", "json_schema")
        self._serializer = self._format.JSONSerializer(schema, self._registry)
        self._deserializer = self._format.JSONDeserializer(schema, schema_registry_client=self._registry)


class Protobuf[T](_Registered[T]):
    """Like `Avro`, for the messages of a generated class."""

    def __init__(self, registry: str | Mapping[str, Any], topic: str, message_type: type[T]) -> None:
        super().__init__(registry, topic, "protobuf", "protobuf")
        self._serializer = self._format.ProtobufSerializer(message_type, self._registry)
        self._deserializer = self._format.ProtobufDeserializer(message_type, {}, self._registry)


def _load(module: str, extra: str) -> ModuleType:
    try:
        return importlib.import_module(f"confluent_kafka.{module}")
    except ImportError as error:
        raise ImportError(f"install duramen-client with the extra [{extra}]: {error}") from error
