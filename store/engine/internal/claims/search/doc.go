// Package search finds the kinds from which a claim can take jobs. What it finds or remembers only says where to look:
// it can delay a job, but it can't lease a wrong one. Begin with [Search]. Package claims defines the terms.
//
// A plain job passes three files:
//
//   - search.go has the steps of a search, and what a process remembers between searches.
//   - probe.go reads whether a kind has a due job.
//   - duelist.go orders the kinds that have one.
//
// Each other file has one feature, which a reader can skip:
//
//   - large.go, wake.go and ready.go: scopes with too many kinds to probe them all.
//   - named_limits.go, keyscan.go, keyrounds.go and blockade.go: named limits and their keys.
//   - shortcut.go: a due index that is full of deleted entries.
//   - partitions.go: databases whose queues are on several servers.
//   - overview.go and backlogs.go: searches that lease nothing.
package search
