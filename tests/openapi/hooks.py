"""Schemathesis hooks for `tests/run api`."""

import base64
from typing import Any

import schemathesis

# The API limits these fields in bytes (docs/reference/limits.md), but `maxLength` in JSON Schema counts characters.
BYTES_MAX = {"key": 128, "error": 200, "id": 255, "dedup_id": 255}
POINTER_BYTES_MAX = 255


def exceeds_only_in_bytes(value: object, field: str = "") -> bool:
    """Whether the document allows a string in `value` that the API must refuse."""
    if isinstance(value, dict):
        return any(exceeds_only_in_bytes(item, name) for name, item in value.items())
    if isinstance(value, list):
        return any(exceeds_only_in_bytes(item) for item in value)
    if isinstance(value, str) and (field in BYTES_MAX or value.startswith("/")):
        return len(value) <= BYTES_MAX.get(field, POINTER_BYTES_MAX) < len(value.encode(errors="replace"))
    return False


def is_base64(text: str) -> bool:
    try:
        return base64.b64encode(base64.b64decode(text)).decode() == text
    except ValueError:
        return False


def has_undecodable_attribute(value: object) -> bool:
    """Whether `value` has a binary attribute that is not base64. The document states that rule only in words."""
    if isinstance(value, list):
        return any(has_undecodable_attribute(item) for item in value)
    if not isinstance(value, dict):
        return False
    if str(value.get("type")).startswith("Binary") and isinstance(value.get("value"), str):
        return not is_base64(value["value"])
    return any(has_undecodable_attribute(item) for item in value.values())


def is_blank(body: object) -> bool:
    """Whether `body` is raw whitespace. The API reads that as an omitted body, but Schemathesis expects a syntax error."""
    return isinstance(body, bytes) and not body.strip(b" \t\n\f\r")


def filter_case(_context: object, case: Any) -> bool:
    return not (exceeds_only_in_bytes(case.body) or has_undecodable_attribute(case.body) or is_blank(case.body))


schemathesis.hook(filter_case)
