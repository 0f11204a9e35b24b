// A table that becomes a list of cards on a narrow screen.
import type { ReactNode } from "react";
import { Empty } from "./Layout";

export interface Column<Row> {
  title: string;
  cell: (row: Row) => ReactNode;
  /**
   * The column's style. `number` is right-aligned, `tight` never wraps, `fifth` and `wide` take a fixed fraction of the
   * table's width, and `actions` has a hidden title.
   */
  kind?: "number" | "tight" | "fifth" | "wide" | "actions";
}

interface TableProps<Row> {
  /** The columns. `false` items are skipped, which allows conditional columns. */
  columns: (Column<Row> | false)[];
  rows: Row[];
  rowKey: (row: Row) => string | number;
  /** The message to show when there are no rows. */
  empty: ReactNode;
  /** Set to `false` if rows may be missing. An empty table then shows a warning instead of the `empty` message. */
  isComplete?: boolean;
}

export function Table<Row>({ columns, rows, rowKey, empty, isComplete = true }: TableProps<Row>) {
  if (rows.length === 0) return <Empty>{isComplete ? empty : "No results so far. Some data was not loaded."}</Empty>;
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
