// Identifies the logged-in user and renders the page that matches the URL.
import { Component, lazy, type ReactNode, Suspense } from "react";
import { Link, Redirect, Route, Switch, useLocation } from "wouter";
import { api, ok, useRead } from "./api/client";
import { Dialogs } from "./components/Form";
import { Notice, Page } from "./components/Layout";
import { Failure, Loaded } from "./components/Loaded";
import { Frame, TenantFilter } from "./Frame";
import { CallerContext, useMay } from "./lib/caller";
import { Agent } from "./pages/Agent";
import { Agents } from "./pages/Agents";
import { Approval } from "./pages/Approval";
import { Approvals } from "./pages/Approvals";
import { Cluster } from "./pages/Cluster";
import { Connect } from "./pages/Connect";
import { Decision } from "./pages/Decision";
import { Decisions } from "./pages/Decisions";
import { Holds } from "./pages/Holds";
import { Login, LoginReturn } from "./pages/Login";
import { Overview } from "./pages/Overview";
import { Session } from "./pages/Session";
import { Spend } from "./pages/Spend";

const Policy = lazy(async () => ({ default: (await import("./pages/policy/Policy")).Policy }));
const Reports = lazy(async () => ({ default: (await import("./pages/Reports")).Reports }));
const Settings = lazy(async () => ({ default: (await import("./pages/settings/Settings")).Settings }));

export function App() {
  const [path] = useLocation();
  const caller = useRead(["caller"], () => ok(api.GET("/v1/whoami")), { every: 4_000 });
  if (path.startsWith("/login")) return <LoginReturn />;
  if (!caller.data)
    return (
      <main className="login">
        <Failure error={caller.error} />
      </main>
    );
  if (!caller.data.permissions.includes("review")) return <Login />;
  return (
    <CallerContext value={caller.data}>
      <Dialogs>
        <TenantFilter>
          <Frame>
            <Boundary key={path}>
              <Suspense fallback={<Loaded from={{}}>{() => null}</Loaded>}>
                <Pages />
              </Suspense>
            </Boundary>
          </Frame>
        </TenantFilter>
      </Dialogs>
    </CallerContext>
  );
}

/**
 * The route table. When you add a top-level path, also add it to `SECTIONS` in node/src/server/http/console.rs, because
 * the node serves the console only at the paths listed there.
 */
function Pages() {
  const mayRead = useMay("read");
  return (
    <Switch>
      <Route path="/approvals" component={Approvals} />
      <Route path="/approvals/:id" component={Approval} />
      {!mayRead && <Redirect replace to="/approvals" />}
      <Route path="/" component={Overview} />
      <Route path="/agents" component={Agents} />
      <Route path="/agents/show" component={Agent} />
      <Route path="/sessions" component={Session} />
      <Route path="/decisions" component={Decisions} />
      <Route path="/decisions/:id" component={Decision} />
      <Route path="/spend" component={Spend} />
      <Route path="/holds" component={Holds} />
      <Route path="/policy" component={Policy} />
      <Route path="/reports" component={Reports} />
      <Route path="/cluster" component={Cluster} />
      <Route path="/settings/:section?" component={Settings} />
      <Route path="/connect" component={Connect} />
      <Route>
        <Page title="Page not found">
          <Link href="/">Go to the overview</Link>
        </Page>
      </Route>
    </Switch>
  );
}

/** An error boundary that keeps the navigation usable when a page fails, for example after the node was upgraded. */
class Boundary extends Component<{ children: ReactNode }, { error?: Error }> {
  state: { error?: Error } = {};

  static getDerivedStateFromError(error: Error) {
    return { error };
  }

  render() {
    if (!this.state.error) return this.props.children;
    return (
      <Page title="Failed to display this page">
        <Notice tone="bad">
          {this.state.error.message} <a href={location.href}>Reload the page.</a>
        </Notice>
      </Page>
    );
  }
}
