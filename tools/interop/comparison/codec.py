"""Encodes requests and decodes responses by the message schemas in Kafka's client jar.

A message is a dictionary with the schema's field names. Fields that a version lacks are ignored, and missing fields have their defaults.
UUIDs are hexadecimal strings, and records are lists of batches (`batches.py`).
"""

import dataclasses
import json
import pathlib
import re
import struct
import zipfile
from typing import Any

from . import batches
from .binary import Reader, unsigned_varint

Message = dict[str, Any]

NO_UUID = "0" * 32
FORMATS = {"bool": ">?", "int8": ">b", "int16": ">h", "uint16": ">H", "int32": ">i", "int64": ">q", "float64": ">d"}
EMPTY_VALUES = {"string": "", "bytes": b"", "records": None, "uuid": NO_UUID, "bool": False}


@dataclasses.dataclass(frozen=True)
class Field:
    name: str
    # A primitive type, or the name of a structure with `fields`.
    kind: str
    is_array: bool
    fields: tuple["Field", ...]
    versions: range
    nullable_versions: range
    tag: int | None
    default: Any


@dataclasses.dataclass(frozen=True)
class Api:
    name: str
    key: int
    flexible_versions: range
    request: tuple[Field, ...]
    response: tuple[Field, ...]

    def restrict(self, version: int, request: Message) -> Message:
        """Returns the request without the fields that `version` lacks."""
        return _restrict(self.request, version, request)

    def encode_request(self, version: int, correlation_id: int, client_id: str, request: Message) -> bytes:
        is_flexible = version in self.flexible_versions
        header = struct.pack(">hhih", self.key, version, correlation_id, len(client_id)) + client_id.encode() + (b"\0" if is_flexible else b"")
        frame = header + _Encoder(version, is_flexible).structure(self.request, request)
        return struct.pack(">i", len(frame)) + frame

    def decode_response(self, version: int, correlation_id: int, frame: bytes) -> Message:
        reader = Reader(frame)
        decoder = _Decoder(version, version in self.flexible_versions, reader)
        if (received := reader.number(">i")) != correlation_id:
            raise ValueError(f"the response to {self.name} has correlation ID {received} instead of {correlation_id}")
        if self.name != "ApiVersions":
            decoder.structure(())
        response = decoder.structure(self.response)
        if reader.remaining():
            raise ValueError(f"the response to {self.name} has {reader.remaining()} extra bytes")
        return response


def load_apis(jar: pathlib.Path) -> dict[str, Api]:
    """Reads the schemas of all APIs."""
    apis = {}
    with zipfile.ZipFile(jar) as archive:
        for path in archive.namelist():
            if match := re.fullmatch(r"common/message/(\w+)Request\.json", path):
                texts = (archive.read(f"common/message/{match[1]}{kind}.json").decode() for kind in ("Request", "Response"))
                request, response = (json.loads(re.sub(r"(?m)^\s*//.*$", "", text)) for text in texts)
                if request["validVersions"] != "none":
                    flexible = _versions(request["flexibleVersions"])
                    apis[match[1]] = Api(match[1], request["apiKey"], flexible, _fields(request, request), _fields(response, response))
    return apis


def _versions(text: str) -> range:
    if text == "none":
        return range(0)
    first, _, last = text.rstrip("+").partition("-")
    return range(int(first), 1 << 15 if text.endswith("+") else int(last or first) + 1)


def _fields(structure: Message, schema: Message) -> tuple[Field, ...]:
    common = {each["name"]: each for each in schema.get("commonStructs", ())}
    fields = []
    for field in structure.get("fields", ()):
        kind, is_array = field["type"].removeprefix("[]"), field["type"].startswith("[]")
        children = _fields(common.get(kind, field), schema)
        text = str(field.get("default", ""))
        default: Any
        if text == "null":
            default = None
        elif is_array:
            default = []
        elif children:
            default = {child.name: child.default for child in children}
        elif kind == "bool":
            default = text.lower() == "true"
        elif kind in FORMATS:
            default = float(text or 0) if kind == "float64" else int(text or "0", 0)
        else:
            default = text or EMPTY_VALUES[kind]
        name, tag = field["name"][0].upper() + field["name"][1:], int(field["tag"]) if "tag" in field else None
        nullable = _versions(field.get("nullableVersions", "none"))
        fields.append(Field(name, kind, is_array, children, _versions(field["versions"]), nullable, tag, default))
    return tuple(fields)


def _restrict(fields: tuple[Field, ...], version: int, message: Message) -> Message:
    by_name = {field.name: field for field in fields}
    result = {}
    for name, value in message.items():
        field = by_name[name]
        if version not in field.versions or (value is None and version not in field.nullable_versions):
            continue
        if field.fields and value is not None:
            value = [_restrict(field.fields, version, item) for item in value] if field.is_array else _restrict(field.fields, version, value)
        result[name] = value
    return result


@dataclasses.dataclass
class _Encoder:
    """Writes no tagged fields, which only brokers send."""

    version: int
    is_flexible: bool

    def structure(self, fields: tuple[Field, ...], message: Message) -> bytes:
        parts = []
        for field in fields:
            if self.version in field.versions and field.tag is None:
                value = message.get(field.name, field.default)
                if field.is_array:
                    parts += [self.length(value, ">i"), *(self.value(field, item) for item in value or ())]
                elif field.fields and self.version in field.nullable_versions:
                    parts.append(b"\xff" if value is None else b"\1" + self.value(field, value))
                else:
                    parts.append(self.value(field, value))
        return b"".join(parts) + (b"\0" if self.is_flexible else b"")

    def value(self, field: Field, value: Any) -> bytes:
        if field.fields:
            return self.structure(field.fields, value)
        if field.kind in FORMATS:
            return struct.pack(FORMATS[field.kind], value)
        if field.kind == "uuid":
            return bytes.fromhex(value)
        if value is not None and field.kind != "bytes":
            value = value.encode() if field.kind == "string" else b"".join(map(batches.encode, value))
        return self.length(value, ">h" if field.kind == "string" else ">i") + (value or b"")

    def length(self, value: Any, fixed_format: str) -> bytes:
        length = -1 if value is None else len(value)
        return unsigned_varint(length + 1) if self.is_flexible else struct.pack(fixed_format, length)


@dataclasses.dataclass
class _Decoder:
    version: int
    is_flexible: bool
    reader: Reader

    def structure(self, fields: tuple[Field, ...]) -> Message:
        present = [field for field in fields if self.version in field.versions]
        message = {field.name: self.field(field) if field.tag is None else field.default for field in present}
        for _ in range(self.reader.unsigned_varint() if self.is_flexible else 0):
            tag = self.reader.unsigned_varint()
            content = Reader(self.reader.take(self.reader.unsigned_varint()))
            message |= {field.name: _Decoder(self.version, True, content).field(field) for field in present if field.tag == tag}
        return message

    def field(self, field: Field) -> Any:
        if field.is_array:
            count = self.length(field, ">i")
            return None if count < 0 else [self.value(field) for _ in range(count)]
        if field.fields and self.version in field.nullable_versions and self.reader.number(">b") < 0:
            return None
        return self.value(field)

    def value(self, field: Field) -> Any:
        if field.fields:
            return self.structure(field.fields)
        if field.kind in FORMATS:
            return self.reader.number(FORMATS[field.kind])
        if field.kind == "uuid":
            return self.reader.take(16).hex()
        length = self.length(field, ">h" if field.kind == "string" else ">i")
        if length < 0:
            return None
        content = self.reader.take(length)
        return content.decode() if field.kind == "string" else batches.decode(content) if field.kind == "records" else content

    def length(self, field: Field, fixed_format: str) -> int:
        length = self.reader.unsigned_varint() - 1 if self.is_flexible else self.reader.number(fixed_format)
        if length < 0 and self.version not in field.nullable_versions:
            raise ValueError(f"{field.name} is null, which version {self.version} does not allow")
        return length
