// Helper servers for the tests: a webhook receiver, an OIDC identity provider, and a server for an attacker's site.
import { once } from "node:events";
import { createServer, type RequestListener } from "node:http";
import { createRequire } from "node:module";
import type { AddressInfo } from "node:net";
import { text } from "node:stream/consumers";
import { Webhook } from "standardwebhooks";

/** Starts an HTTP server on a free port and returns the port. The server does not keep the process alive. */
export async function serve(listener: RequestListener): Promise<number> {
  const server = createServer(listener).listen(0, "127.0.0.1").unref();
  await once(server, "listening");
  return (server.address() as AddressInfo).port;
}

interface WebhookEvent {
  type: string;
  data: Record<string, string>;
}

/** Starts a webhook receiver. `events` returns the received events, and throws if a signature is invalid. */
export async function startReceiver() {
  const requests: { body: string; headers: Record<string, string> }[] = [];
  const port = await serve(async (request, response) => {
    requests.push({ body: await text(request), headers: request.headers as Record<string, string> });
    response.end();
  });
  const events = (secret: string) =>
    requests.map(({ body, headers }) => new Webhook(secret).verify(body, headers) as WebhookEvent);
  return { url: `http://127.0.0.1:${port}/`, events };
}

const FORM = `<!doctype html><title>Sign in</title>
<form method="post"><label>Account <input name="account"></label><button>Sign in</button></form>`;

/**
 * Starts oidc-provider with the public client `console`, and returns its URL. Every user is in the group `ops`.
 *
 * The provider runs on `localhost` and the nodes on `127.0.0.1`. Browsers treat these as different sites, so the
 * SameSite cookie rules apply.
 */
export async function startIssuer(origins: string[]): Promise<string> {
  // Import the package dynamically, because it has no type definitions and prints warnings when it is loaded.
  const { default: Provider } = await import(createRequire(import.meta.url).resolve("oidc-provider"));
  const port = await serve(async (request, response) => {
    if (!request.url?.startsWith("/interaction/")) return provider.callback()(request, response);
    if (request.method === "GET") return response.setHeader("content-type", "text/html").end(FORM);
    const accountId = new URLSearchParams(await text(request)).get("account");
    const grant = new provider.Grant({ accountId, clientId: "console" });
    grant.addOIDCScope((await provider.interactionDetails(request, response)).params.scope);
    return provider.interactionFinished(request, response, {
      login: { accountId },
      consent: { grantId: await grant.save() },
    });
  });
  const url = `http://localhost:${port}`;
  const provider = new Provider(url, {
    clients: [
      {
        client_id: "console",
        token_endpoint_auth_method: "none",
        redirect_uris: origins.map((origin) => `${origin}/login/callback`),
      },
    ],
    claims: { openid: ["sub", "groups"] },
    conformIdTokenClaims: false,
    features: { devInteractions: { enabled: false } },
    findAccount: (_: unknown, sub: string) => ({ accountId: sub, claims: () => ({ sub, groups: ["ops"] }) }),
    ttl: { AccessToken: 600, Grant: 600, IdToken: 600, Interaction: 600, Session: 600 },
  });
  return url;
}
