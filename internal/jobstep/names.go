// Package jobstep has what workers, workflows (flows), the storage engine and package ops share about steps, the parts
// of a job whose results are stored so that a retry skips them.
//
// A step is stored as an effect receipt (the record of an action's first committed outcome) with a reserved name. A
// call, which is a step that must not happen twice, also has a record in the ledger, the store's table of message
// deliveries. A second receipt, the call's [Note], says whether the call may have happened. All names here are stored
// in the database, so they must not change.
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
	Result Kind = "step"  // the value that a step has returned, including a step that calls another system
	Sleep  Kind = "sleep" // the duration of a job's sleep, in nanoseconds; workflows store no such record
	Call   Kind = "call"  // a [Note] on whether a step may already have called another system
)

const (
	effectPrefix = "countersign/"
	keyTag       = "countersign/step-key/v1"

	// CallPrefix begins the key under which the delivery ledger (the store's table of message deliveries) tracks a
	// call, a workflow step that must not happen twice.
	CallPrefix = "countersign.call:"

	// ApplicationNamespace is the reserved namespace that stores the steps of jobs in the application-wide queue. All
	// tenants share that queue, so it has no namespace of its own.
	ApplicationNamespace = "countersign.application"
)

// Namespace returns the namespace (a tenant's part of the store) in which the jobs of the queue scope store the results
// of their steps.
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

// IsStep reports whether key identifies a receipt (a stored outcome) that the library has written for a job's step or
// for a workflow's history, and not one of the user's own.
func IsStep(key receipt.Key) bool {
	_, _, ok := Parse(key.Effect)
	return ok && isJobID(key.Occurrence)
}

// CallKey returns the key under which the delivery ledger (the store's table of message deliveries) tracks a call, a
// workflow step that must not happen twice. job is the job's id, and name is the step's name.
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

// IsRandomID reports whether a job's idempotency id looks like the random ids that the library generates with
// [crypto/rand.Text]. The store may skip its duplicate check only for such an id. An id of another form may be a
// duplicate, even if a store wrapper or a remote client flags it as random.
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
