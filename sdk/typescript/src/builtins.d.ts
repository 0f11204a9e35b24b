/** Declares the Node.js APIs that this package uses, so that it compiles without `@types/node`. */

declare module "node:async_hooks" {
  export class AsyncLocalStorage<T> {
    enterWith(store: T): void;
    getStore(): T | undefined;
    run<R>(store: T, code: () => R): R;
  }
}

declare module "node:child_process" {
  export function spawnSync(program: string, args: string[], options: { env: object; stdio: string[] }): unknown;
}

declare module "node:crypto" {
  export function createHash(algorithm: "sha256"): { update(text: string): { digest(encoding: "hex"): string } };
  export function createHmac(algorithm: "sha256", key: string): ReturnType<typeof createHash>;
}

declare module "node:fs" {
  export function readFileSync(path: string, encoding: "utf8"): string;
}

declare module "node:https" {
  export interface IncomingMessage extends AsyncIterable<string> {
    statusCode: number;
    headers: Record<string, string | undefined>;
    setEncoding(encoding: "utf8"): void;
  }
  export interface ClientRequest {
    on(event: "error", listener: (error: Error) => void): ClientRequest;
    end(body: string): void;
  }
  export function request(url: string, options: object, onResponse: (response: IncomingMessage) => void): ClientRequest;
}
