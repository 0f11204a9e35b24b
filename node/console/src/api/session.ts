// Stores the login session on the console port of a laptop node. Other listeners use an HttpOnly cookie instead, but
// browsers send a cookie to every port of its host, where another user of the machine may run a server.

const HEADER = "nethical-session";
const STORAGE_KEY = "nethical.session";

/** Returns the session token, or `null` if the node uses a cookie or the user has never logged in. */
export function sessionToken(): string | null {
  return localStorage.getItem(STORAGE_KEY);
}

/** Like `fetch`, but sends the session token, and stores a new one that the response contains. */
export async function fetchWithSession(request: Request, options: RequestInit): Promise<Response> {
  const token = sessionToken();
  if (token && request.credentials !== "omit") request.headers.set(HEADER, token);
  const response = await fetch(request, options);
  const issued = response.headers.get(HEADER);
  if (issued) localStorage.setItem(STORAGE_KEY, issued);
  return response;
}

/** Returns the subprotocols that authenticate a WebSocket, whose handshake cannot have custom headers. */
export function sessionProtocols(): string[] {
  const token = sessionToken();
  return token ? ["nethical", token] : [];
}
