/** Authorizes every `tools/call` request to a server that is built with the official MCP SDK. */

import { createHash } from "node:crypto";
import { frameworkScope, requireSession } from "./adapter.js";
import type { Nethical } from "./client.js";
import type { Json } from "./decision.js";
import { Misconfigured, NethicalError } from "./errors.js";
import { newId } from "./request.js";
import { inScope, nested } from "./scope.js";
import { member } from "./spend.js";

interface Request {
  method: string;
  params?: { name?: string; arguments?: Json };
}
// eslint-disable-next-line @typescript-eslint/no-explicit-any
type Handler = (request: any, context: any) => any;

/** The part of `McpServer` that is used here. It is the same in `@modelcontextprotocol/server` and `…/sdk`. */
interface McpServer {
  // eslint-disable-next-line @typescript-eslint/no-explicit-any
  server: any;
}

/**
 * Adds authorization to an MCP server: `governServer(guard, "travel", new McpServer(…))`.
 *
 * Call this before registering any tools. A denied call returns an error that the model can read.
 */
export function governServer<S extends McpServer>(
  guard: Nethical,
  name: string,
  server: S,
  { observe = false }: { observe?: boolean } = {},
): S {
  guard.name();
  const callTool = async (request: Request, context: unknown, next: Handler): Promise<unknown> => {
    const { name: tool = "", arguments: args = {} } = request.params ?? {};
    try {
      requireSession(tool, "give the transport a sessionIdGenerator");
      const decision = await guard.start(tool, args, { resource: ["mcp_tool", `${name}/${tool}`] });
      let result: Json;
      try {
        result = await nested(() =>
          next({ ...request, params: { ...request.params, arguments: decision.args } }, context),
        );
      } catch (error) {
        if (observe) await guard.checkError(tool, error, undefined, { args: decision.args });
        throw error;
      } finally {
        await guard.finish(decision, {});
      }
      if (!observe) return result;
      // Inspect the JSON that the client will receive, not the objects that the tool returned.
      const { content, structuredContent } = result;
      const sent = JSON.parse(JSON.stringify({ content, structuredContent })) as Json;
      const call = { args: decision.args, failed: result.isError === true };
      return { ...result, ...(await guard.filterResult(tool, sent, undefined, call)) };
    } catch (error) {
      if (!(error instanceof NethicalError)) throw error;
      if (error.endsRun) console.error(`nethical: the call to ${tool} was rejected: ${error.message}`);
      return { content: [{ type: "text", text: error.message }], isError: true };
    }
  };
  const protocol = server.server;
  const governed: typeof callTool = (request, context, next) =>
    inScope(frameworkScope(sessionOf(context, protocol.transport)), () => callTool(request, context, next));
  if (typeof protocol.use === "function") {
    protocol.use("tools/call", governed);
    return server;
  }
  wrapRegistration(protocol, governed);
  return server;
}

/** The sessions of transports that have a single client, such as stdio. */
const connections = new WeakMap<object, string>();

/** Returns the caller's session. Stateless HTTP has none: an id per request would forget what the caller has read. */
function sessionOf(context: unknown, transport: object | undefined): string | undefined {
  const id = member(context, "sessionId");
  // The id gives access to the MCP session, so the audit trail receives only a hash.
  if (id) return `mcp-${createHash("sha256").update(String(id)).digest("hex").slice(0, 32)}`;
  if (!transport || member(context, "requestInfo") || member(context, "http")) return undefined;
  if (!connections.has(transport)) connections.set(transport, `mcp-${newId()}`);
  return connections.get(transport);
}

/** Wraps the `tools/call` handler when it is registered, because version 1 of the MCP SDK has no middleware. */
function wrapRegistration(
  // eslint-disable-next-line @typescript-eslint/no-explicit-any
  protocol: any,
  governed: (request: Request, context: unknown, next: Handler) => Promise<unknown>,
): void {
  try {
    protocol.assertCanSetRequestHandler("tools/call");
  } catch {
    throw new Misconfigured("the server already has tools: call governServer before registering them");
  }
  const register = protocol.setRequestHandler.bind(protocol) as (schema: unknown, handler: Handler) => void;
  protocol.setRequestHandler = (schema: unknown, handler: Handler): void =>
    register(schema, (request: Request, context: unknown) =>
      request.method === "tools/call" ? governed(request, context, handler) : handler(request, context),
    );
}
