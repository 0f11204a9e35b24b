/** Authorizes every `tools/call` request to a server that is built with the official MCP SDK. */

import type { Nethical } from "./client.js";
import type { Json } from "./decision.js";
import { Misconfigured, NethicalError } from "./errors.js";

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
  const governed = async (request: Request, context: unknown, next: Handler): Promise<unknown> => {
    const { name: tool = "", arguments: args = {} } = request.params ?? {};
    try {
      const decision = await guard.start(tool, args, { resource: ["mcp_tool", `${name}/${tool}`] });
      let result: Json;
      try {
        result = await next({ ...request, params: { ...request.params, arguments: decision.args } }, context);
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
  if (typeof protocol.use === "function") {
    protocol.use("tools/call", governed);
    return server;
  }
  wrapRegistration(protocol, governed);
  return server;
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
