// A table that becomes a list of cards on a narrow screen.
import type { ReactNode } from "react";
import { Empty } from "./Layout";

export interface Column<Row> {
  title: string;
  cell: (row: Row) => ReactNode;
  /** `number` aligns right, `tight` never wraps, `fifth` and `wide` have fixed shares of the width, and `actions` hides its title. */
  kind?: "number" | "tight" | "fifth" | "wide" | "actions";
}

interface TableProps<Row> {
  /** A column that is `false` is left out. */
  columns: (Column<Row> | false)[];
  rows: Row[];
  rowKey: (row: Row) => string | number;
  /** What it means that there are no rows. */
  empty: ReactNode;
  /** False if rows may be missing, so that none does not mean that there is nothing. */
  isComplete?: boolean;
}

export function Table<Row>({ columns, rows, rowKey, empty, isComplete = true }: TableProps<Row>) {
  if (rows.length === 0)
    return <Empty>{isComplete ? empty : "Nothing was found in the part that could be read."}</Empty>;
  const shown = columns.filter((column) => column !== false);
  return (
    <table>
      <thead>
        <tr>
          {shown.map(({ title, kind }) => (
            <th key={title} scope="col" className={kind}>
              {kind === "actions" ? <span className="visually-hidden">{title}</span> : title}
            </th>
          ))}
        </tr>
      </thead>
      <tbody>
        {rows.map((row) => (
          <tr key={rowKey(row)}>
            {shown.map(({ title, kind, cell }) => (
              <td key={title} className={kind} data-title={title}>
                {cell(row)}
              </td>
            ))}
          </tr>
        ))}
      </tbody>
    </table>
  );
}
