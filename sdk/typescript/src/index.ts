/** Client library for Nethical, which authorizes the actions of AI agents before they run. */

export type { AdapterOptions, Pause } from "./adapter.js";
export { governModel, governTools } from "./ai.js";
export { Nethical, type Approval, type Permit, type Settings } from "./client.js";
export { AgentTerminated, Denied, NeedsApproval, type Decision, type Observed } from "./decision.js";
export { Misconfigured, NethicalError, Refused, ToolFailed, Unavailable, Withheld } from "./errors.js";
export type { ToolResult } from "./generator.js";
export { langchainMiddleware } from "./langchain.js";
export { governServer } from "./mcp.js";
export { governAgent, governProvider } from "./openai.js";
export { governClient } from "./providers.js";
export { reserve, type Call, type Options } from "./request.js";
export type { Facts, Scope, User } from "./scope.js";
export type { Tools } from "./task.js";
