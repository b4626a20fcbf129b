// Prints the API of the TypeScript package in the given directory: its exports, and the types that they mention.
// It reads the compiler's declaration files, because they spell out inferred types and omit what is `@internal`.

const fs = require("node:fs");
const path = require("node:path");
const ts = require("typescript");

/** @import * as T from "typescript" */
/** @typedef {{ type?: T.Node, typeParameters?: T.TypeParameterDeclaration[], initializer?: T.Node }} Parts */

const root = path.resolve(process.argv[2]);
const { program, declarationFiles } = compile();
const checker = program.getTypeChecker();
const printer = ts.createPrinter({ removeComments: true });
/** @type {Map<T.Symbol, Set<string>>} */
const visited = new Map();

const manifest = JSON.parse(fs.readFileSync(path.join(root, "package.json"), "utf8"));
for (const [entry, { types }] of Object.entries(manifest.exports)) {
  const file = program.getSourceFile(path.join(root, types));
  const symbol = file && checker.getSymbolAtLocation(file);
  if (!symbol) throw new Error(`the compiler did not emit ${types}`);
  listExports(path.posix.join(manifest.name, entry), symbol);
}

/** Emits the declaration files into memory, and loads them as a program. */
function compile() {
  const { config } = ts.readConfigFile(path.join(root, "tsconfig.json"), ts.sys.readFile);
  const { fileNames, options } = ts.parseJsonConfigFileContent(config, ts.sys, root);
  /** @type {Map<string, string>} */
  const files = new Map();
  const sources = ts.createProgram(fileNames, { ...options, noCheck: true, emitDeclarationOnly: true });
  sources.emit(undefined, (name, text) => files.set(name, text));

  const host = ts.createCompilerHost(options);
  host.readFile = (name) => files.get(name) ?? ts.sys.readFile(name);
  host.fileExists = (name) => files.has(name) || ts.sys.fileExists(name);
  host.directoryExists = () => true;
  return { program: ts.createProgram([...files.keys()], { ...options, types: [] }, host), declarationFiles: files };
}

/** @type {(prefix: string, parent: T.Symbol) => void} */
function listExports(prefix, parent) {
  for (const exported of checker.getExportsOfModule(parent)) {
    const name = `${prefix}.${exported.name}`;
    const symbol = resolve(exported);
    const isValue = symbol.flags & ts.SymbolFlags.Value && !exported.declarations?.some(ts.isTypeOnlyExportDeclaration);

    fact(name, "exported");
    if (isValue) fact(name, "exported as a value");
    if (symbol.flags & ts.SymbolFlags.Module) listExports(name, symbol);
    else listSymbol(symbol.flags & ts.SymbolFlags.Type ? exported.name : name, symbol, false);

    // Users cannot construct a class that is exported only as a type.
    if (isValue && symbol.flags & ts.SymbolFlags.Class) {
      const type = checker.getTypeOfSymbol(symbol);
      for (const [number, { declaration }] of type.getConstructSignatures().entries()) {
        if (declaration && !isListed(declaration)) continue;
        fact(overload(`new ${name}`, number), "constructor");
        if (declaration) listDeclaration(overload(`new ${name}`, number), declaration, false);
      }
    }
  }
}

/**
 * `isInput` says that users pass values of this type. Only then is a new required property a break.
 * @type {(name: string, symbol: T.Symbol, isInput: boolean) => void}
 */
function listSymbol(name, symbol, isInput) {
  const visits = visited.get(symbol) ?? new Set();
  if (visits.has(`${name} ${isInput}`)) return;
  visited.set(symbol, visits.add(`${name} ${isInput}`));

  for (const [number, node] of symbol.declarations?.filter(isListed).entries() ?? []) {
    listDeclaration(overload(name, number), node, isInput);
  }
}

/** @type {(name: string, node: T.Declaration, isInput: boolean) => void} */
function listDeclaration(name, node, isInput) {
  const { type, typeParameters, initializer } = /** @type {Parts} */ (node);
  for (const [position, parameter] of (typeParameters ?? []).entries()) {
    fact(name, `type parameter ${position} is ${show(parameter, false)}`);
    if (!parameter.default) fact(name, `requires type parameter ${position}`);
  }

  if (ts.isClassDeclaration(node) || ts.isInterfaceDeclaration(node)) {
    for (const base of node.heritageClauses?.flatMap((clause) => clause.types) ?? []) {
      fact(name, `extends ${show(base, isInput)}`);
    }
    listMembers(name, node, isInput && ts.isInterfaceDeclaration(node));
  } else if (ts.isFunctionLike(node)) {
    for (const [position, parameter] of node.parameters.entries()) {
      const key = `${parameter.dotDotDotToken ? "..." : ""}${position}`;
      if (!parameter.questionToken && !parameter.dotDotDotToken) fact(name, `requires argument ${key}`);
      if (parameter.type) listType(`${name}(${key})`, parameter.type, true);
    }
    if (type) fact(name, "callable");
    if (type) listType(`${name}()`, type, false);
  } else {
    listType(name, type ?? initializer ?? node, isInput);
  }
}

/** @type {(name: string, node: T.Node, isInput: boolean) => void} */
function listType(name, node, isInput) {
  if (ts.isTypeLiteralNode(node)) listMembers(name, node, isInput);
  else if (ts.isFunctionTypeNode(node) && !isInput) listDeclaration(name, node, false);
  else if (!isInput) fact(name, `is ${show(node, false)}`);
  else for (const each of ts.isUnionTypeNode(node) ? node.types : [node]) fact(name, `accepts ${show(each, true)}`);
}

/** @type {(name: string, node: T.ObjectTypeDeclaration, isInput: boolean) => void} */
function listMembers(name, node, isInput) {
  fact(name, "object");
  for (const member of checker.getTypeAtLocation(node).getProperties()) {
    const declaration = member.declarations?.find(isListed);
    if (!declaration) continue;

    const key = ts.getNameOfDeclaration(declaration)?.getText();
    const isOptional = member.flags & ts.SymbolFlags.Optional;
    if (!isOptional && !isInput) fact(`${name}.${key}`, "always present");
    if (!isOptional && isInput) fact(name, `requires ${key}`);
    const isReadonly = ts.getCombinedModifierFlags(declaration) & ts.ModifierFlags.Readonly;
    if (!isReadonly && !isInput && member.flags & ts.SymbolFlags.Property) fact(`${name}.${key}`, "writable");
    listSymbol(`${name}.${key}`, member, isInput);
  }

  // Static members, and signatures for calls and indexing, are not properties of the type.
  for (const member of node.members) {
    if (!isListed(member) || ts.isConstructorDeclaration(member)) continue;
    if (!member.name) fact(name, `has ${show(member, isInput)}`);
    else if (ts.getCombinedModifierFlags(member) & ts.ModifierFlags.Static) {
      listDeclaration(`static ${name}.${member.name.getText()}`, member, false);
    }
  }
}

/**
 * Returns the source of a node without the paths of modules, and lists the types that it mentions.
 * @type {(node: T.Node, isInput: boolean) => string}
 */
function show(node, isInput) {
  /** @type {(child: T.Node, isInput: boolean) => void} */
  const visit = (child, isInput) => {
    const found = ts.isIdentifier(child) && checker.getSymbolAtLocation(child);
    const symbol = found && resolve(found);
    const named = ts.SymbolFlags.Class | ts.SymbolFlags.Interface | ts.SymbolFlags.TypeAlias;
    if (symbol && symbol.flags & named) listSymbol(symbol.name, symbol, isInput);

    // Users receive the arguments of their callbacks, and can omit any property of a `Partial`.
    const isPartial = ts.isTypeReferenceNode(child) && child.typeName.getText() === "Partial";
    child.forEachChild((inner) => visit(inner, ts.isParameter(child) ? !isInput : isInput && !isPartial));
  };
  visit(node, isInput);

  const text = printer.printNode(ts.EmitHint.Unspecified, node, node.getSourceFile());
  return text.replace(/import\(".*?"\)\./g, "").replace(/\s+/g, " ");
}

/** @type {(node: T.Declaration) => boolean} */
function isListed(node) {
  const hasPrivateName = ts.getNameOfDeclaration(node)?.kind === ts.SyntaxKind.PrivateIdentifier;
  const isPrivate = hasPrivateName || ts.getCombinedModifierFlags(node) & ts.ModifierFlags.Private;
  return !isPrivate && declarationFiles.has(node.getSourceFile().fileName);
}

/** @type {(symbol: T.Symbol) => T.Symbol} */
function resolve(symbol) {
  return symbol.flags & ts.SymbolFlags.Alias ? checker.getAliasedSymbol(symbol) : symbol;
}

/** @type {(name: string, number: number) => string} */
function overload(name, number) {
  return number === 0 ? name : `${name}#${number}`;
}

/** @type {(item: string, text: string) => void} */
function fact(item, text) {
  console.log(`${item}: ${text}`);
}
