// Logs a person in. The node answers with a cookie that scripts cannot read; the page keeps no credential.
import { useMutation } from "@tanstack/react-query";
import { lazy, type ReactNode, Suspense, useEffect, useState } from "react";
import { api, ok, queries, useChange, useRead } from "../api/client";
import { Input, submitted } from "../components/Form";
import { Notice } from "../components/Layout";
import { Failure } from "../components/Loaded";
import { Text } from "../components/Text";

const Verify = lazy(async () => ({ default: (await import("./Verify")).Verify }));

/** Key of the address to which a login at an issuer returns. */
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

/** Stands in for whatever page the address names, so that a link leads there after the login. */
export function Login() {
  const offers = useRead(["logins"], () => ok(api.GET("/v1/login")), { every: false });
  const byKey = useChange((key: string) =>
    ok(api.POST("/v1/session", { headers: { authorization: `Bearer ${key}` } })),
  );
  const byIssuer = useChange(async (issuer: string) => {
    const { url } = await ok(api.POST("/v1/session/authorization", { body: { issuer } }));
    sessionStorage.setItem(RETURN, location.pathname + location.search);
    location.assign(url);
  });
  const [hasEnded] = useState(() => queries.getQueryState(["status"]) !== undefined);
  const [isVerifying, setVerifying] = useState(false);
  // Whoever logs in next must not see what the last person has read.
  useEffect(() => queries.removeQueries({ type: "inactive" }), []);
  return (
    <Centered>
      {hasEnded && <Notice tone="warn">Your session has ended. Log in again.</Notice>}
      <div className="card">
        <h2>Log in</h2>
        {offers.data?.issuers.map(({ name }) => (
          <button key={name} type="button" className="primary" onClick={() => byIssuer.mutate(name)}>
            Log in with {name}
          </button>
        ))}
        <Failure error={byIssuer.error ?? offers.error} />
        <form className="stack" onSubmit={submitted((values) => byKey.mutate(values("key")))}>
          <Input
            label="Key"
            name="key"
            type="password"
            required
            pattern="\s*[!-~]+\s*"
            placeholder="nth_…"
            hint={
              <>
                Your administrator gives you one. With a terminal, <code>nethical console</code> makes a link that logs
                you in.
              </>
            }
          />
          <Failure error={byKey.error} />
          <button type="submit" className={offers.data?.issuers.length ? undefined : "primary"}>
            Log in with a key
          </button>
        </form>
      </div>
      {isVerifying && (
        <Suspense>
          <Verify />
        </Suspense>
      )}
      <div className="row">
        {!isVerifying && (
          <button type="button" className="small" onClick={() => setVerifying(true)}>
            Verify a report or a proof
          </button>
        )}
        <a className="button small" href="/docs">
          Documentation
        </a>
      </div>
    </Centered>
  );
}

/** Takes the link's ticket or the issuer's answer out of the address, so that the history keeps neither. */
function takeGiven() {
  const [ticket, query] = [location.hash.slice(1), new URLSearchParams(location.search)];
  history.replaceState(null, "", "/login");
  return { ticket, code: query.get("code"), state: query.get("state"), isRefused: query.has("error") };
}

let given: ReturnType<typeof takeGiven> | undefined;

/**
 * Hands the ticket or the code to the node, and goes on. Anybody can send a link with a ticket of their own, so one that
 * would replace a session needs a confirmation. Returns the name in that session.
 */
async function redeem(isConfirmed: boolean): Promise<string | undefined> {
  given ??= takeGiven();
  const { ticket, code, state, isRefused } = given;
  if (isRefused) throw new Error("The identity provider has refused the login");
  const caller = ticket && !isConfirmed ? await ok(api.GET("/v1/whoami")) : undefined;
  if (caller?.permissions.includes("read")) return caller.name;
  if (ticket || code) await ok(api.POST("/v1/session", { body: ticket ? { ticket } : { code, state } }));
  location.replace(location.origin + ((code && sessionStorage.getItem(RETURN)) || "/"));
}

/** The end of a login by a link, at /login#TICKET, or by an issuer, at /login/callback. */
export function LoginReturn() {
  const { mutate, data: name, error } = useMutation({ mutationFn: redeem });
  useEffect(() => {
    // A ticket works once, so it is sent only if the effect stays: React runs it twice during development.
    const timer = setTimeout(() => mutate(false));
    // A new link that is pasted into this tab changes only the fragment.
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
          . This link logs you in as whoever made it.
        </p>
        <a className="button primary" href="/">
          Stay logged in
        </a>
        <button type="button" onClick={() => mutate(true)}>
          Use the link: I made it myself
        </button>
      </div>
    </Centered>
  );
}
