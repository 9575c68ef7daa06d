// Package jobstep defines the names and formats under which workflow steps are stored. A step is a part of a job whose
// result is saved, so that a retry skips it. Workers, workflows, the storage engine and package ops share these
// definitions. All names here are stored in the database, so they must not change.
//
// A step's result is stored as a receipt (a record of package receipt) with a reserved name. A step that calls another
// system and must not happen twice has two more records. One is in the ledger, the store's table of message deliveries.
// The other is a second receipt, the [Note], which says whether the call may have happened.
//
// Only workflows write steps. Before storage format 8 other jobs did too, and their steps are still shown, pruned and
// erased.
package jobstep

import (
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/digest"
	"github.com/countersign/countersign/receipt"
)

// MaxNameBytes is the maximum length of the name of a workflow step, in bytes.
const MaxNameBytes = 256

// A Kind says what the stored record (receipt) of a workflow step holds: the step's result, the duration of a sleep, or
// whether a call to another system may have happened.
type Kind string

// The kinds of records (receipts) that are stored for the steps of a job.
const (
	Result Kind = "step" // the value that a step has returned, including a step that calls another system
	// Sleep is the kind of record that holds how long a job sleeps, in nanoseconds. Only data from older releases has
	// it, because workflows don't write it.
	Sleep Kind = "sleep"
	Call  Kind = "call" // a [Note] on whether a step may already have called another system
)

const (
	effectPrefix = "countersign/"
	keyTag       = "countersign/step-key/v1"

	// CallPrefix begins the key of a workflow step that must not happen twice. The store tracks such steps in its table
	// of message deliveries, and the prefix tells them apart from messages.
	CallPrefix = "countersign.call:"

	// ApplicationNamespace is the reserved namespace that stores the steps of jobs in the application-wide queue. All
	// tenants share that queue, so it has no namespace of its own.
	ApplicationNamespace = "countersign.application"
)

// Namespace returns the namespace (a named part of the store) that holds the step results of the jobs in a queue. scope
// identifies that queue.
func Namespace(scope countersign.Scope) countersign.Namespace {
	if scope.Application {
		return countersign.Namespace{EventStore: scope.EventStore, Name: ApplicationNamespace}
	}
	return countersign.Namespace{EventStore: scope.EventStore, Name: scope.Namespace}
}

// Scope returns the job queue that a namespace of stored workflow steps belongs to. It is the inverse of [Namespace].
func Scope(ns countersign.Namespace) countersign.Scope {
	if ns.Name == ApplicationNamespace {
		return countersign.Scope{EventStore: ns.EventStore, Application: true}
	}
	return ns.Scope()
}

// Key returns the key of the stored record (receipt) of a job's step. job is the job's id, kind says what the record
// holds, and name is the step's name.
func Key(scope countersign.Scope, job string, kind Kind, name string) receipt.Key {
	return receipt.Key{Namespace: Namespace(scope), Occurrence: job, Effect: effectPrefix + string(kind) + "/" + name}
}

// Parse splits the Effect field of a key from [Key] into the step's kind and name. ok is false if effect does not name
// the record of a step.
func Parse(effect string) (kind Kind, name string, ok bool) {
	rest, isReserved := strings.CutPrefix(effect, effectPrefix)
	first, name, _ := strings.Cut(rest, "/")
	kind = Kind(first)
	isKnown := kind == Result || kind == Sleep || kind == Call || kind.IsOfFlow()
	if !isReserved || name == "" || !isKnown {
		return "", "", false
	}
	return kind, name, true
}

// IsReservedEffect reports whether the name effect is reserved for the stored records of workflow steps. effect is the
// Effect field of a [receipt.Key]. Only its prefix is checked, so the kinds of steps that later releases add are
// reserved too.
func IsReservedEffect(effect string) bool { return strings.HasPrefix(effect, effectPrefix) }

// IsStep reports whether key identifies a stored workflow step, or another entry of a workflow's history. The library
// stores these as receipts (saved outcomes of actions), alongside the receipts that users write.
func IsStep(key receipt.Key) bool {
	_, _, ok := Parse(key.Effect)
	return ok && isJobID(key.Occurrence)
}

// CallKey returns the key of a workflow step that must not happen twice. The store tracks the step under this key in
// its table of message deliveries. job is the job's id, and name is the step's name.
func CallKey(job, name string) string { return CallPrefix + job + "/" + name }

// ParseCallKey returns the job id and the step name in a key from [CallKey]. ok is false for any other key, such as
// those under which message consumers track their deliveries in the same table.
func ParseCallKey(key string) (job, name string, ok bool) {
	rest, isReserved := strings.CutPrefix(key, CallPrefix)
	job, name, _ = strings.Cut(rest, "/")
	if !isReserved || name == "" || !isJobID(job) {
		return "", "", false
	}
	return job, name, true
}

func isJobID(id string) bool { return len(id) == 64 && strings.Trim(id, "0123456789abcdef") == "" }

// ProviderKey returns the idempotency key that a workflow step sends to an external system. It is a hash of the job's
// [GlobalID] and the step's name.
func ProviderKey(globalID, name string) string { return digest.Of(keyTag, globalID, name)[:32] }

// globalIDTag is hashed into every [GlobalID]. Other systems keep those ids as idempotency keys, so the tag must never
// change.
const globalIDTag = "countersign/occurrence-global/v1"

// GlobalID returns the idempotency key under which other systems know a job: a hash of the store's id and the job's id.
func GlobalID(storeID, job string) string { return digest.Of(globalIDTag, storeID, job) }

// IsRandomID reports whether a job's idempotency id has the format of [crypto/rand.Text], with which the library
// generates random ids. An enqueue request can flag its id as random, so that the store skips the check for duplicates.
// The store must trust that flag only if IsRandomID is true, because a store wrapper or a remote client can set it
// wrongly.
func IsRandomID(id string) bool {
	const alphabet, shortest = "ABCDEFGHIJKLMNOPQRSTUVWXYZ234567", 26
	return len(id) >= shortest && strings.Trim(id, alphabet) == ""
}

// GiveUpSuffix is appended to a job kind's name to get the kind of its compensations, the jobs that run the OnGiveUp
// handler after a job has failed for good.
const GiveUpSuffix = ":give-up"

// CheckRecordable returns a [*countersign.MalformedError] if a job uses a reserved kind (trigger) or idempotency id.
// Call it before enqueuing a job that comes from another program. The reserved names are those of the jobs that the
// store itself enqueues: children of workflows, compensations for failed jobs, and clean-up jobs.
func CheckRecordable(trigger, id string) error {
	if _, _, isChild := ParseChildID(id); isChild {
		return &countersign.MalformedError{Field: "idempotency id", Reason: "is that of a flow's child: choose another one"}
	}
	if strings.HasSuffix(trigger, GiveUpSuffix) || IsCleanUp(trigger) {
		return &countersign.MalformedError{Field: "trigger", Reason: "is that of compensations, which only the store records: choose another name"}
	}
	return nil
}
