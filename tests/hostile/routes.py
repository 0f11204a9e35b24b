"""Generates random HTTP requests for every route in a node's /openapi.json."""

import base64
import json
from urllib.parse import quote

from rng import NUMBERS, TEXTS

STRANGE = [None, True, -1, 0.5, 1e308, -(2**63), [], {}, [[]] * 1001, "\ud800", *NUMBERS, *TEXTS]
HEADERS = ["Origin", "Prefer", "Accept", "traceparent", "Idempotency-Key", "X-Forwarded-For"]
# Stricter schemas for the fields whose OpenAPI schema is looser than what the node expects.
MEANT = {"input": {"$ref": "#/components/schemas/ActionLine"}}


class Routes:
    def __init__(self, description):
        self.components = description["components"]
        self.all = [
            (method.upper(), path, operation)
            for path, item in description["paths"].items()
            for method, operation in item.items()
        ]

    def resolved(self, schema):
        if "$ref" not in schema:
            return schema
        *_, section, name = schema["$ref"].split("/")
        return self.resolved(self.components[section][name])

    def flat(self, rng, schema):
        """Picks one `oneOf` alternative of a schema and merges it with the `allOf` parts."""
        schema = self.resolved(schema)
        # Skip the null alternative, because STRANGE already contains null.
        forms = [form for form in schema.get("oneOf", []) if form.get("type") != "null"]
        for part in schema.get("allOf", []) + ([rng.pick(forms)] if forms else []):
            part = self.flat(rng, part)
            schema = schema | part | {
                "required": schema.get("required", []) + part.get("required", []),
                "properties": schema.get("properties", {}) | part.get("properties", {}),
            }
        return schema

    def value(self, rng, schema, field):
        if rng.one_in(30):
            return rng.pick(STRANGE)
        schema = self.flat(rng, MEANT.get(field, schema))
        if "enum" in schema:
            return rng.pick(schema["enum"])
        kind = schema.get("type", "object")
        match kind if isinstance(kind, str) else kind[0]:
            case "string":
                return rng.text(field)
            case "integer" | "number":
                return schema.get("maximum", 0) if rng.one_in(10) else rng.number()
            case "boolean":
                return rng.one_in(2)
            case "array":
                count = rng.pick(range(4))
                return [self.value(rng, schema.get("items", {}), field) for _ in range(count)]
            case "object":
                return self.record(rng, schema)

    def record(self, rng, schema):
        if fields := schema.get("properties"):
            wanted, odds = schema.get("required", []), rng.pick([1.2, 4, 8])
            names = [name for name in fields if name in wanted or rng.one_in(odds)]
            return {name: self.value(rng, fields[name], name) for name in names}
        if isinstance(other := schema.get("additionalProperties"), dict) and other:
            return {rng.text("unit"): self.value(rng, other, "")}
        return rng.arguments()

    def parameters(self, rng, operation):
        found = {"path": {}, "query": {}, "header": {}}
        for parameter in operation["parameters"]:
            name, odds = parameter["name"], 1 + len(operation["parameters"]) / 3
            if parameter.get("required") or rng.one_in(odds):
                value = self.value(rng, parameter["schema"], name)
                text = value if isinstance(value, str) else json.dumps(value)
                found[parameter["in"]][name] = quote(text, errors="surrogatepass")
        return found.values()

    def request(self, rng, route, key):
        """Returns the bytes of a random request with valid HTTP framing."""
        (method, path, operation), body = route, b""
        in_path, query, headers = self.parameters(rng, operation)
        for media, content in operation.get("requestBody", {}).get("content", {}).items():
            value = self.value(rng, content["schema"], "policy")
            text = json.dumps(value) if "json" in media else str(value)
            body = rng.maybe_damage(text.encode(errors="surrogatepass"), 4)
            headers |= {"Content-Type": media, "Content-Length": len(body)}
        if key:
            headers["Authorization"] = f"Bearer {forged(rng, key) if rng.one_in(20) else key}"
        if rng.one_in(10):
            headers[rng.pick(HEADERS)] = repr(rng.pick(TEXTS))[1:-1]
        target = path.format(**in_path) + "?" + "&".join(map("=".join, query.items()))
        lines = [f"{method} {target.rstrip('?')} HTTP/1.1", "Host: localhost"]
        lines += [f"{name}: {value}" for name, value in headers.items()]
        return "\r\n".join([*lines, "", ""]).encode() + body


def forged(rng, key):
    """Returns a corrupted API key, or a JWT with an invalid signature."""
    if rng.one_in(2):
        return quote(rng.damage(key.encode()))
    head = {"alg": rng.pick(["none", "HS256", "RS256", "ES256", "EdDSA"]), "kid": rng.text("")}
    claims = {name: rng.pick(STRANGE) for name in ("iss", "aud", "sub", "exp")}
    parts = [json.dumps(head).encode(), json.dumps(claims).encode(), rng.randbytes(64)]
    return ".".join(base64.urlsafe_b64encode(part).decode().rstrip("=") for part in parts)
