// The parts that every page is made of.
import { CircleAlert, CircleCheck, Info, TriangleAlert } from "lucide-react";
import { type ReactNode, useEffect, useId } from "react";
import { Link } from "wouter";
import type { Tone } from "./Badge";
import { Text, visible } from "./Text";

interface PageProps {
  title: string;
  /** The question that the page answers, or what it is about. */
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

/** A message that must not be missed. Screen readers announce it. */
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

/** Names with their values. A pair without a value is left out. */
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

/** Links to the parts of a page. */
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

/** A command or a secret, with a button that copies it. */
export function Snippet({ label, children }: { label: string; children: string }) {
  const id = useId();
  function copy(button: HTMLElement) {
    // A page on plain HTTP has no `navigator.clipboard`.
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
