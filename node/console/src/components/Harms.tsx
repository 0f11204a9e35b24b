// The specific harms of an action, such as "destroys the only copy of data/invoices.csv". They precede everything else
// about the action, because an approver may read no further.
import { TriangleAlert } from "lucide-react";
import type { Schemas } from "../api/client";
import { Text } from "./Text";

type Props = { summary: Schemas["ActionSummary"] | null | undefined };

/** Shows each harm on its own line. It adds no full stop, because a harm can end with a command or a path. */
export function Harms({ summary }: Props) {
  return summary?.harms?.map((harm, at) => (
    <strong key={at} className="harm">
      <Text>{harm.charAt(0).toUpperCase() + harm.slice(1)}</Text>
    </strong>
  ));
}

/** Shows the harms at the top of a page or dialog. Unlike a `Notice`, it does not interrupt a screen reader. */
export function HarmBanner({ summary }: Props) {
  if (!summary?.harms?.length) return null;
  return (
    <div className="notice bad" role="note" aria-label="Harm">
      <TriangleAlert aria-hidden size={18} />
      <div>
        <Harms summary={summary} />
      </div>
    </div>
  );
}
