/** Declares the Node.js APIs that this package uses, so that it compiles without `@types/node`. */

declare module "node:async_hooks" {
  export class AsyncLocalStorage<T> {
    getStore(): T | undefined;
    run<R>(store: T, code: () => R): R;
  }
}
