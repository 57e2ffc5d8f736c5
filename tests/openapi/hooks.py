"""Schemathesis hooks for `make api-check`."""

from typing import Any

import schemathesis

# The API limits these fields in bytes (docs/reference/limits.md), but `maxLength` in JSON Schema counts characters.
BYTES_MAX = {"key": 128, "error": 200, "id": 255, "dedup_id": 255}


def exceeds_only_in_bytes(value: object, field: str = "") -> bool:
    """Whether the document allows a string in `value` that the API must refuse."""
    if isinstance(value, dict):
        return any(exceeds_only_in_bytes(item, name) for name, item in value.items())
    if isinstance(value, list):
        return any(exceeds_only_in_bytes(item) for item in value)
    if isinstance(value, str) and field in BYTES_MAX:
        return len(value) <= BYTES_MAX[field] < len(value.encode(errors="replace"))
    return False


def filter_case(_context: object, case: Any) -> bool:
    return not exceeds_only_in_bytes(case.body)


schemathesis.hook(filter_case)
