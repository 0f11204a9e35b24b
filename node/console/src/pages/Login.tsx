// The login pages. A login creates a session, and the console never stores the credential that it was made with.
import { useMutation } from "@tanstack/react-query";
import { lazy, type ReactNode, Suspense, useEffect, useState } from "react";
import { ApiError, api, ok, queries, useChange, useRead } from "../api/client";
import { Input, submitted } from "../components/Form";
import { Notice } from "../components/Layout";
import { Failure } from "../components/Loaded";
import { Text } from "../components/Text";

const Verify = lazy(async () => ({ default: (await import("./Verify")).Verify }));

/** The `sessionStorage` key for the URL to return to after a single sign-on login. */
const RETURN = "nethical.return";

function Centered({ children }: { children: ReactNode }) {
  useEffect(() => {
    document.title = "Log in · Nethical";
  }, []);
  return (
    <main className="login">
      <h1 className="brand">
        <img src="/assets/icon.svg" alt="" width={34} height={34} />
        Nethical
      </h1>
      {children}
    </main>
  );
}

/** The login form. It is rendered at the requested URL, so that the requested page appears after the login. */
export function Login() {
  const providers = useRead(["logins"], () => ok(api.GET("/v1/login")), { every: false });
  const byKey = useChange((key: string) =>
    ok(api.POST("/v1/session", { headers: { authorization: `Bearer ${key}` } })),
  );
  const byIssuer = useChange(async (issuer: string) => {
    const { url } = await ok(api.POST("/v1/session/authorization", { body: { issuer } }));
    sessionStorage.setItem(RETURN, location.pathname + location.search);
    location.assign(url);
  });
  const [wasLoggedIn] = useState(() => queries.getQueriesData({ queryKey: ["approvals"] }).length > 0);
  const [isVerifying, setVerifying] = useState(false);
  // Clear the query cache, so that the next user cannot see data that the previous user loaded.
  useEffect(() => queries.removeQueries({ type: "inactive" }), []);
  // The console port of a laptop node accepts only login links.
  const needsLink = providers.error instanceof ApiError && providers.error.problem.code === "forbidden";
  return (
    <Centered>
      {wasLoggedIn && <Notice tone="warn">Your login session has ended. Log in again.</Notice>}
      <div className="card">
        <h2>Log in</h2>
        {providers.data?.issuers.map(({ name }) => (
          <button key={name} type="button" className="primary" onClick={() => byIssuer.mutate(name)}>
            Log in with {name}
          </button>
        ))}
        {needsLink ? (
          <p>
            Run <code>nethical console</code> in a terminal to get a login link.
          </p>
        ) : (
          <Failure error={byIssuer.error ?? providers.error} />
        )}
        {!needsLink && (
          <form className="stack" onSubmit={submitted((values) => byKey.mutate(values("key")))}>
            <Input
              label="API key"
              name="key"
              type="password"
              required
              pattern="\s*[!-~]+\s*"
              placeholder="nth_…"
              hint={
                <>
                  Ask your administrator for an API key, or run <code>nethical console</code> to get a login link.
                </>
              }
            />
            <Failure error={byKey.error} />
            <button type="submit" className={providers.data?.issuers.length ? undefined : "primary"}>
              Log in with API key
            </button>
          </form>
        )}
      </div>
      {isVerifying && (
        <Suspense>
          <Verify />
        </Suspense>
      )}
      <div className="row">
        {!isVerifying && (
          <button type="button" className="small" onClick={() => setVerifying(true)}>
            Verify a report or proof
          </button>
        )}
        <a className="button small" href="/docs">
          Documentation
        </a>
      </div>
    </Centered>
  );
}

/** Reads the login ticket or OIDC response from the URL, and removes it so that it is not kept in the history. */
function takeLoginParams() {
  const [ticket, query] = [location.hash.slice(1), new URLSearchParams(location.search)];
  history.replaceState(null, "", "/login");
  return { ticket, code: query.get("code"), state: query.get("state"), isRefused: query.has("error") };
}

let loginParams: ReturnType<typeof takeLoginParams> | undefined;

/**
 * Sends the login ticket or OIDC authorization code to the node, and then redirects to the console.
 *
 * An attacker could send the user a link that logs in to the attacker's account. If a ticket would replace an existing
 * login session and `isConfirmed` is false, this function therefore only returns the name of the current user.
 */
async function redeem(isConfirmed: boolean): Promise<string | undefined> {
  loginParams ??= takeLoginParams();
  const { ticket, code, state, isRefused } = loginParams;
  if (isRefused) throw new Error("The identity provider rejected the login");
  const caller = ticket && !isConfirmed ? await ok(api.GET("/v1/whoami")) : undefined;
  if (caller?.permissions.includes("review")) return caller.name;
  if (ticket || code) await ok(api.POST("/v1/session", { body: ticket ? { ticket } : { code, state } }));
  location.replace(location.origin + ((code && sessionStorage.getItem(RETURN)) || "/"));
}

/** Completes a login from a link (`/login#TICKET`) or from an identity provider (`/login/callback`). */
export function LoginReturn() {
  const { mutate, data: name, error } = useMutation({ mutationFn: redeem });
  useEffect(() => {
    // A ticket can be used only once, but React runs effects twice in development. The timer lets the cleanup cancel
    // the first request.
    const timer = setTimeout(() => mutate(false));
    // Pasting another login link into this tab changes only the URL fragment, so the page must be reloaded explicitly.
    const reload = () => location.reload();
    addEventListener("hashchange", reload);
    return () => {
      clearTimeout(timer);
      removeEventListener("hashchange", reload);
    };
  }, [mutate]);
  if (error)
    return (
      <Centered>
        <Failure error={error} />
        <a className="button" href="/">
          Continue
        </a>
      </Centered>
    );
  if (!name)
    return (
      <Centered>
        <p className="empty" role="status">
          Logging you in…
        </p>
      </Centered>
    );
  return (
    <Centered>
      <div className="card">
        <p>
          You are logged in as{" "}
          <strong>
            <Text>{name}</Text>
          </strong>
          . This link would log you in as the person who created it. Use it only if you created it yourself.
        </p>
        <a className="button primary" href="/">
          Stay logged in
        </a>
        <button type="button" onClick={() => mutate(true)}>
          Log in with this link
        </button>
      </div>
    </Centered>
  );
}
