import assert from "node:assert/strict";
import { dirname, join } from "node:path";
import ts from "typescript";

/**
 * Returns one line for each thing that a program can rely on in a package. A compatible change only adds lines. Generated code is left
 * out, because `make lint` checks its .proto file.
 */
export function describeApi(folder: string): Set<string> {
  const index = join(folder, "src", "index.ts");
  const program = ts.createProgram([index], { strict: true, module: ts.ModuleKind.Node16, lib: ["lib.es2023.d.ts"], types: [] });
  const checker = program.getTypeChecker();
  const lines = new Set<string>();

  const isOwn = (node: ts.Node) => dirname(node.getSourceFile().fileName) === dirname(index);
  const isPublic = (node: ts.Declaration) => !(ts.getCombinedModifierFlags(node) & ts.ModifierFlags.NonPublicAccessibilityModifier);
  const isPromised = (member: ts.Symbol) => !member.name.startsWith("#") && member.declarations?.some((d) => isOwn(d) && isPublic(d));

  /** `isInput` says that the user provides the value, so it must not get a further required property. */
  function describeType(path: string, type: ts.Type, isInput: boolean, parents: ts.Type[]): void {
    lines.add(`${path} exists`);
    if (parents.includes(type)) return;
    const visited = [...parents, type];
    if (type.isUnion()) {
      for (const member of type.types) describeType(path, member, isInput, visited);
      return;
    }
    if (!(type.flags & ts.TypeFlags.StructuredType)) {
      lines.add(`${path} can be ${checker.typeToString(type)}`);
      return;
    }
    const members = type.getProperties().filter(isPromised);
    for (const member of members) describeType(`${path}.${member.name}`, checker.getTypeOfSymbol(member), isInput, visited);
    const required = members.filter((member) => !(member.flags & ts.SymbolFlags.Optional)).map((member) => member.name);
    if (isInput) lines.add(`${path} requires [${required.sort().join()}]`);
    for (const signature of [...type.getCallSignatures(), ...type.getConstructSignatures()]) {
      describeSignature(path, signature, isInput, visited);
    }
  }

  function describeSignature(path: string, signature: ts.Signature, isInput: boolean, parents: ts.Type[]): void {
    signature.parameters.forEach((parameter, position) => {
      describeType(`${path}(${position})`, checker.getTypeOfSymbol(parameter), !isInput, parents);
      const node = parameter.valueDeclaration;
      if (node && ts.isParameter(node) && checker.isOptionalParameter(node)) lines.add(`${path} takes ${position} arguments`);
    });
    lines.add(`${path} takes ${signature.parameters.length} arguments`);
    const result = signature.getReturnType();
    describeType(`${path}()`, checker.getAwaitedType(result) ?? result, isInput, parents);
  }

  const source = program.getSourceFile(index);
  const entry = source && checker.getSymbolAtLocation(source);
  assert(entry, `${index} is no module`);
  for (const exported of checker.getExportsOfModule(entry)) {
    const symbol = exported.flags & ts.SymbolFlags.Alias ? checker.getAliasedSymbol(exported) : exported;
    const type = symbol.flags & ts.SymbolFlags.Value ? checker.getTypeOfSymbol(symbol) : checker.getDeclaredTypeOfSymbol(symbol);
    describeType(exported.name, type, false, []);
  }
  return lines;
}
