// Package conformance embeds the language-neutral test data of the library's contracts: fixtures, golden vectors, and the JSON
// Schemas of the fixtures. It is only for those who implement the contracts themselves, for example in another language.
//
// Start with [DurableOwner], [EventLog] or [OccurrenceQueue], which return the fixtures of one contract as a file system:
//
//	names, err := fs.Glob(conformance.DurableOwner(), "*.json")
//
// The contracts are in conformance/contract.md, and README.md in this directory explains how to replay the fixtures. To test
// a backend in Go, use package [github.com/countersign/countersign/storetest] instead, which replays them for you.
package conformance
