import assert from "node:assert/strict";
import { readdirSync, readFileSync } from "node:fs";
import { basename, dirname, join } from "node:path";
import { it } from "node:test";
import { fileURLToPath } from "node:url";
import ts from "typescript";

const source = fileURLToPath(new URL("../src", import.meta.url));

/** Returns the package's own files that a file imports or exports from, also if it takes only types. */
function importsOf(file: string): string[] {
  const names = ts.preProcessFile(readFileSync(file, "utf8")).importedFiles.map(({ fileName }) => fileName);
  return names.filter((name) => name.startsWith(".")).map((name) => join(dirname(file), name.replace(/\.js$/, ".ts")));
}

it("the source has no import cycle", () => {
  const checked = new Set<string>();
  function visit(file: string, importers: string[]): void {
    if (checked.has(file)) return;
    const chain = [...importers, file];
    assert(!importers.includes(file), `import cycle: ${chain.map((path) => basename(path)).join(" -> ")}`);
    for (const imported of importsOf(file)) visit(imported, chain);
    checked.add(file);
  }
  assert(importsOf(join(source, "index.ts")).includes(join(source, "worker.ts")));
  for (const name of readdirSync(source)) {
    if (name.endsWith(".ts")) visit(join(source, name), []);
  }
});
