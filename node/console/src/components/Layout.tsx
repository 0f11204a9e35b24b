// Layout components that all pages use.
import { CircleAlert, CircleCheck, Info, TriangleAlert } from "lucide-react";
import { type ReactNode, useEffect, useId } from "react";
import { Link } from "wouter";
import type { Tone } from "./Badge";
import { Text, visible } from "./Text";

interface PageProps {
  title: string;
  /** A short description that appears below the title. */
  lead?: ReactNode;
  back?: { label: string; href: string };
  actions?: ReactNode;
  children: ReactNode;
}

export function Page({ title, lead, back, actions, children }: PageProps) {
  useEffect(() => {
    document.title = `${visible(title)} · Nethical`;
  }, [title]);
  return (
    <>
      <div className="page-head">
        <div>
          {back && (
            <Link className="back" href={back.href}>
              ← {back.label}
            </Link>
          )}
          <h1>
            <Text>{title}</Text>
          </h1>
          {lead && <p className="muted">{lead}</p>}
        </div>
        {actions && <div className="row">{actions}</div>}
      </div>
      {children}
    </>
  );
}

export function Card({ title, actions, children }: { title: string; actions?: ReactNode; children: ReactNode }) {
  const id = useId();
  return (
    <section className="card" aria-labelledby={id}>
      <div className="card-head">
        <h2 id={id}>{title}</h2>
        {actions && <div className="row">{actions}</div>}
      </div>
      {children}
    </section>
  );
}

const ICONS = { good: CircleCheck, note: Info, plain: Info, warn: TriangleAlert, bad: CircleAlert };

/** A highlighted message that screen readers announce. */
export function Notice({ tone, children }: { tone: Tone; children: ReactNode }) {
  const Icon = ICONS[tone];
  return (
    <div className={`notice ${tone}`} role={tone === "bad" ? "alert" : "status"}>
      <Icon aria-hidden size={18} />
      <div>{children}</div>
    </div>
  );
}

export function Empty({ children }: { children: ReactNode }) {
  return <p className="empty">{children}</p>;
}

/** A list of name and value pairs. Pairs with an empty value are omitted. */
export function Facts({ children }: { children: [string, ReactNode][] }) {
  return (
    <dl className="facts">
      {children
        .filter(([, value]) => value)
        .map(([name, value]) => (
          <div key={name}>
            <dt>{name}</dt>
            <dd>{value}</dd>
          </div>
        ))}
    </dl>
  );
}

/** A row of tabs that link to the sections of a page. */
export function Tabs({ label, tabs }: { label: string; tabs: { label: string; href: string; isCurrent: boolean }[] }) {
  return (
    <nav className="tabs" aria-label={label}>
      {tabs.map((tab) => (
        <Link key={tab.label} href={tab.href} aria-current={tab.isCurrent ? "page" : undefined}>
          {tab.label}
        </Link>
      ))}
    </nav>
  );
}

/** Shows a command or secret with a button that copies it to the clipboard. */
export function Snippet({ label, children }: { label: string; children: string }) {
  const id = useId();
  function copy(button: HTMLElement) {
    // Use `execCommand`, because `navigator.clipboard` is unavailable over plain HTTP.
    getSelection()?.selectAllChildren(document.getElementById(id) as HTMLElement);
    button.textContent = document.execCommand("copy") ? "Copied" : "Press Ctrl-C";
    setTimeout(() => button.replaceChildren("Copy"), 2_000);
  }
  return (
    <figure className="snippet" aria-label={label}>
      <pre id={id}>{children}</pre>
      <button type="button" className="small" aria-live="polite" onClick={(event) => copy(event.currentTarget)}>
        Copy
      </button>
    </figure>
  );
}
