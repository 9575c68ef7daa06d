// Package jsonschema validates JSON documents against JSON Schemas of draft 4, 6, 7, 2019-09
// and 2020-12. Both the schema and the document may come from an attacker. The package never fetches
// anything, and limits time and memory: [Compile] refuses a schema whose evaluation
// could take too long, and [Schema.Validate] refuses a document that takes too long.
//
// The schemas of one request share the limits of a [Compiler], and its documents those of a
// [Batch]. A [Loader] compiles schemas that are stored already. A store shows its users
// the [Original] of each, because older releases have wrapped some.
//
// The package has its own evaluator, and only its tests import gojsonschema, which has these problems:
//
//   - It collects every error, each with its whole path.
//   - It reads numbers in const, enum and uniqueItems as float64, and panics there on 1e400.
//   - It compiles patternProperties again for every member.
//   - It can't be stopped.
//   - It uses text/template, which makes the linker keep every exported method of a program.
//
// The libraries for the later drafts, santhosh-tekuri/jsonschema and google/jsonschema-go, can't be
// stopped either: with {"items":{"allOf":[{"$ref":"#"},{"$ref":"#"}]}}, their time and allocations
// double with each level of a document. The second one also reads bounds as float64.
//
// Formats differ, too. Up to draft 7, this package checks only date, time, date-time, ipv4, ipv6 and
// json-pointer, with its own code and only on strings. It ignores all others, such as email,
// uri and uuid, as the drafts allow. Later drafts check no formats. It also accepts a schema
// whose lower bound is above its upper one.
// The tests compare the other keywords with gojsonschema on random schemas.
//
// For all five drafts, the evaluator passes the required cases of JSON-Schema-Test-Suite at its commit 44401e0c, except
// those that need another document, which it refuses. TestOfficialSuite repeats that check.
package jsonschema
