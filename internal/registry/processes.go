// Package registry declares how a store lists the processes and the remote workers that work on it.
package registry

import (
	"cmp"
	"context"
	"os"
	"path/filepath"
	"runtime/debug"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/buildinfo"
)

// Processes keeps the row by which operators see this process. It is safe for concurrent use.
type Processes interface {
	// Report lists the process with a duty until ctx ends. All calls for a store share one row and its writes. The last one to return
	// deletes the row, and waits a second at most for that. It returns no errors: the next write repairs what one has missed.
	// worker is the name in the leases of the caller's jobs, or "".
	//
	// The zero Duty does not list the process. It only keeps the writes going, for WriteError.
	Report(ctx context.Context, d Duty, worker string)

	// WriteError returns why the last write of the row has failed. It is nil if that has succeeded, if the store was only busy, and
	// while nobody calls Report. On Postgres and SQLite, it also returns a recent "disk full" of any other transaction.
	WriteError() error

	// SetName replaces the name and the version that the build gives the process. An empty one is taken from the build.
	SetName(name, version string)
}

const (
	// ReportInterval is how often a process writes its row.
	ReportInterval = time.Minute

	// ReportLife is for how long after a write a process counts as running. One or two writes can fail in this time.
	ReportLife = 3 * ReportInterval
)

// A DutyKind is a kind of runners. The values are stored, and are those of ops.Place where that has one.
type DutyKind string

// The kinds of duties. A projection is an observer.
const (
	JobDuty      DutyKind = "trigger"
	RelayDuty    DutyKind = "relay"
	ObserverDuty DutyKind = "observer"
	GateDuty     DutyKind = "gate"
	ConsumerDuty DutyKind = "consumer"
	ReplayDuty   DutyKind = "replay" // a consumer or a gate whose source can decode dead letters has both
)

// A Duty is the work that a runner takes.
type Duty struct {
	Kind     DutyKind
	Scope    countersign.Scope // a queue, an event store with all its queues, or an observer's namespace
	Sequence string            // of an observer
	Names    []string          // triggers, kinds of effects, observers, operation scopes or handlers
	All      bool              // it takes every name, except those of flows

	// IsPartial says that there can be more names. If Scope is zero, they can be in any scope.
	IsPartial bool
}

// Work is one name of a [Duty], in one queue or sequence.
type Work struct {
	Kind     DutyKind
	Scope    countersign.Scope
	Sequence string
	Name     string
}

// MergeDuties returns one duty for each kind, scope and sequence, with sorted names. It does not change its argument.
func MergeDuties(duties []Duty) []Duty {
	var merged []Duty
	for _, d := range slices.SortedFunc(slices.Values(duties), compareDuties) {
		if len(merged) == 0 || compareDuties(merged[len(merged)-1], d) != 0 {
			merged = append(merged, Duty{Kind: d.Kind, Scope: d.Scope, Sequence: d.Sequence})
		}
		last := &merged[len(merged)-1]
		last.Names = append(last.Names, d.Names...)
		last.All = last.All || d.All
		last.IsPartial = last.IsPartial || d.IsPartial
	}
	for i := range merged {
		slices.Sort(merged[i].Names)
		merged[i].Names = slices.Compact(merged[i].Names)
	}
	return merged
}

// compareDuties ignores the names. A duty without a scope comes after the others of its kind.
func compareDuties(a, b Duty) int {
	return cmp.Or(
		cmp.Compare(a.Kind, b.Kind),
		compareBools(a.Scope.EventStore == "", b.Scope.EventStore == ""),
		cmp.Compare(a.Scope.EventStore, b.Scope.EventStore),
		compareBools(a.Scope.Application, b.Scope.Application),
		cmp.Compare(a.Scope.Namespace, b.Scope.Namespace),
		cmp.Compare(a.Sequence, b.Sequence),
	)
}

func compareBools(a, b bool) int {
	switch {
	case a == b:
		return 0
	case a:
		return 1
	}
	return -1
}

// An Origin says which program runs where. Empty fields are unknown.
type Origin struct {
	Program string // the same in all replicas
	Host    string
	PID     int
	Version string // of the program
	Library string // the version of this module
}

// OwnOrigin returns what the operating system and the build say about this process.
func OwnOrigin() Origin {
	o := Origin{PID: os.Getpid()}
	o.Host, _ = os.Hostname() // it stays unknown after an error
	if len(os.Args) > 0 {
		o.Program = filepath.Base(os.Args[0])
	}
	if info, ok := debug.ReadBuildInfo(); ok {
		o.Version = buildinfo.Program(info)
		o.Library, _ = buildinfo.Library(info)
	}
	return o
}
