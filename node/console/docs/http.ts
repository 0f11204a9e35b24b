// Generates the page reference/http.md from the OpenAPI document.
import { slug } from "github-slugger";

type Schema = {
  $ref?: string;
  type?: string | string[];
  description?: string;
  enum?: unknown[];
  default?: unknown;
  items?: Schema;
  properties?: Record<string, Schema>;
  additionalProperties?: Schema | boolean;
  required?: string[];
  oneOf?: Schema[];
  allOf?: Schema[];
  minimum?: number;
  maximum?: number;
  maxLength?: number;
  maxItems?: number;
};
type Content = Record<string, { schema?: Schema }>;
type Operation = {
  tags: string[];
  summary: string;
  description: string;
  security: { key: string[] }[];
  "x-stability": string;
  parameters: { name: string; in: string; description?: string; schema: Schema }[];
  requestBody?: { content: Content };
  responses: Record<string, { description: string; content?: Content }>;
};
type Document = {
  paths: Record<string, Record<string, Operation>>;
  components: { schemas: Record<string, Schema>; securitySchemes: { key: { "x-roles": Record<string, string[]> } } };
};
type Route = Operation & { title: string };

const INTRODUCTION = `# HTTP reference

This page is generated from the [OpenAPI 3.1 document](openapi.json), which every node also serves at \`/openapi.json\`.

- A route's **access** is the permission that the caller's role must have. [Callers](#callers) lists the permissions of
  each role. Send the API key as \`Authorization: Bearer nth_…\`. A development cluster does not require an API key for
  requests from the same host.
- A failed request returns a [problem document](#problem) (RFC 9457). [Errors](errors.md) explains each code.
- [Compatibility](compatibility.md) explains how a **stable** route may change. An experimental route may change freely.
- Unknown fields and unknown query parameters are rejected.`;

/** The heading for each tag, in the order of the page. */
const HEADINGS: Record<string, string> = {
  decisions: "Decisions",
  adapters: "Adapters for third-party clients",
  administration: "Administration",
  audit: "Audit trail and published logs",
  health: "Health and metrics",
  legacy: "Routes compatible with V1B3hR/nethical",
};

/** Returns the page as Markdown. Throws if the tag of a route has no heading. */
export function httpReference({ paths, components }: Document): string {
  const routes = Object.entries(paths).flatMap(([path, methods]) =>
    Object.entries(methods).map(([method, operation]) => ({ ...operation, title: `${method.toUpperCase()} ${path}` })),
  );
  const ungrouped = routes.find(({ tags }) => !tags.some((tag) => tag in HEADINGS));
  if (ungrouped)
    throw new Error(`${ungrouped.title}: add a heading for the tag "${ungrouped.tags}" to node/console/docs/http.ts`);

  const groups = Object.entries(HEADINGS).map(([tag, heading]) => ({
    heading,
    members: routes.filter(({ tags }) => tags.includes(tag)),
  }));
  const overview = groups
    .flatMap(({ members }) => members)
    .map((route) => [`[\`${route.title}\`](#${slug(route.title)})`, access(route), route.summary]);
  const schemas = Object.entries(components.schemas).sort(([a], [b]) => a.localeCompare(b, "en"));

  const blocks = [
    INTRODUCTION,
    table(["Route", "Access", "Description"], overview),
    "## Callers",
    rolesTable(components.securitySchemes.key["x-roles"]),
    ...groups.flatMap(({ heading, members }) => [`## ${heading}`, ...members.flatMap(routeSection)]),
    "## Objects",
    "A field marked `*` is required. In decision requests, null is equivalent to omitting the field.",
    ...schemas.flatMap(([name, schema]) => objectSection(name, schema)),
  ];
  return `${blocks.filter(Boolean).join("\n\n")}\n`;
}

function access(route: Route): string {
  return route.security[0]?.key[0] ?? "open";
}

function rolesTable(roles: Record<string, string[]>): string {
  const permissions = [...new Set(Object.values(roles).flat())];
  const rows = Object.entries(roles).map(([role, granted]) => [
    `\`${role}\``,
    ...permissions.map((permission) => (granted.includes(permission) ? "yes" : "")),
  ]);
  return table(["Role", ...permissions], rows);
}

function routeSection(route: Route): string[] {
  const parameters = route.parameters.map((parameter) => [
    `\`${parameter.name}\``,
    parameter.in,
    typeOf(parameter.schema),
    parameter.description ?? "",
  ]);
  const bodies = Object.entries(route.requestBody?.content ?? {}).flatMap(([media, { schema = {} }]) => [
    `Body, \`${media}\`: ${typeOf(schema)}.`,
    fieldsTable(schema),
  ]);
  const responses = Object.entries(route.responses)
    .filter(([status]) => status !== "default")
    .map(([status, { content = {}, description }]) => [status, contentTypes(content), description]);

  return [
    `### ${route.title}`,
    `${route.summary} ${route.description} Access: ${access(route)}. Stability: ${route["x-stability"]}.`,
    table(["Parameter", "In", "Type", "Description"], parameters),
    ...bodies,
    table(["Status", "Response", "Description"], responses),
  ];
}

function contentTypes(content: Content): string {
  const types = Object.entries(content).map(([media, { schema = {} }]) =>
    /^application\/(problem\+)?json$/.test(media) ? typeOf(schema) : `\`${media}\``,
  );
  return types.join(" or ");
}

function objectSection(name: string, schema: Schema): string[] {
  const fields = fieldsTable(schema);
  const type = typeOf(schema);
  return [`### ${name}`, schema.description ?? "", type === "object" && fields ? "" : `Type: ${type}.`, fields];
}

function fieldsTable(schema: Schema): string {
  // Remove duplicate rows, because the variants of a union can share fields.
  const unique = new Map(fieldRows(schema, "").map((row) => [row.join(), row]));
  return table(["Field", "Type", "Description"], [...unique.values()]);
}

/** Returns a row for each field of an object and of the objects nested in it. Required fields come first. */
function fieldRows(schema: Schema, prefix: string): string[][] {
  const isRequired = (name: string) => schema.required?.includes(name) ?? false;
  const fields = Object.entries(schema.properties ?? {}).sort(
    ([a], [b]) => Number(isRequired(b)) - Number(isRequired(a)) || a.localeCompare(b, "en"),
  );

  const rows = fields.flatMap(([name, field]) => {
    const path = prefix + name;
    // An optional reference has its description in the first variant.
    const description = field.description ?? field.oneOf?.[0]?.description ?? "";
    const row = isRequired(name)
      ? [`\`${path}\`*`, typeOf(field), description]
      : [`\`${path}\``, typeOf(field).replaceAll(" or null", ""), description];
    return [row, ...fieldRows(field, `${path}.`), ...fieldRows(field.items ?? {}, `${path}[].`)];
  });
  const variants = [...(schema.oneOf ?? []), ...(schema.allOf ?? [])];
  return [...rows, ...variants.flatMap((variant) => fieldRows(variant, prefix))];
}

/** Describes the type of a value, with its bounds and default. */
function typeOf(schema: Schema): string {
  const component = schema.$ref?.split("/").at(-1);
  if (component) return `[${component}](#${slug(component)})`;

  // Omit bounds of zero and of the largest 64-bit integer, because the type already implies them.
  const bound = (word: string, value = 0) => (value > 0 && Number.isSafeInteger(value) ? `, ${word} ${value}` : "");
  const hasDefault = (schema.default ?? "") !== "";
  return [
    baseType(schema),
    bound("from", schema.minimum),
    bound("to", schema.maximum),
    bound("at most", schema.maxLength ?? schema.maxItems),
    hasDefault ? `; ${literal(schema.default)} if omitted` : "",
  ].join("");
}

function baseType(schema: Schema): string {
  const join = (variants: Schema[], word: string) => [...new Set(variants.map(typeOf))].join(word);
  if (schema.enum) return schema.enum.map(literal).join(", ");
  if (schema.items) return `list of ${typeOf(schema.items)}`;
  if (!schema.properties) {
    if (typeof schema.additionalProperties === "object") return `map to ${typeOf(schema.additionalProperties)}`;
    if (schema.oneOf) return join(schema.oneOf, " or ");
    if (schema.allOf) return join(schema.allOf, " with ");
  }
  return [schema.type ?? (schema.properties ? "object" : "any")].flat().join(" or ");
}

function literal(value: unknown): string {
  return `\`${typeof value === "string" ? value : JSON.stringify(value)}\``;
}

/** Returns a Markdown table, or an empty string if there are no rows. */
function table(columns: string[], rows: string[][]): string {
  if (rows.length === 0) return "";
  const cell = (text: string) => text.replace(/\s+/g, " ").replaceAll("|", "\\|");
  return [columns, columns.map(() => "---"), ...rows].map((row) => `| ${row.map(cell).join(" | ")} |`).join("\n");
}
