// Package jobstep has what workers, flows, the engine and package ops share about the steps of a job.
//
// A step is an effect receipt with a reserved name. A call also has a record in the ledger, and a second receipt, its
// note, which says whether the call may have happened. All names here are stored format.
//
// Only flows write steps. Before format 8 other jobs did too, and their steps are still shown, pruned and erased.
package jobstep

import (
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/digest"
	"github.com/countersign/countersign/receipt"
)

// MaxNameBytes is the maximum length of a step's name.
const MaxNameBytes = 256

// A Kind says what the receipt of a step stores: a result, a sleep or the note of a call.
type Kind string

// The kinds of receipts.
const (
	Result Kind = "step"  // the result of a step or a call
	Sleep  Kind = "sleep" // the duration of a sleep, in nanoseconds; flows store none
	Call   Kind = "call"  // the [Note] that says whether a call may have happened
)

const (
	effectPrefix = "countersign/"
	keyTag       = "countersign/step-key/v1"

	// CallPrefix begins the key of each call in the ledger.
	CallPrefix = "countersign.call:"

	// ApplicationNamespace has the steps of the jobs in an application's queue, which belongs to no namespace.
	ApplicationNamespace = "countersign.application"
)

// Namespace returns the namespace that stores the steps of a queue's jobs.
func Namespace(scope countersign.Scope) countersign.Namespace {
	if scope.Application {
		return countersign.Namespace{EventStore: scope.EventStore, Name: ApplicationNamespace}
	}
	return countersign.Namespace{EventStore: scope.EventStore, Name: scope.Namespace}
}

// Scope returns the queue whose jobs store their steps in ns. It is the inverse of [Namespace].
func Scope(ns countersign.Namespace) countersign.Scope {
	if ns.Name == ApplicationNamespace {
		return countersign.Scope{EventStore: ns.EventStore, Application: true}
	}
	return ns.Scope()
}

// Key returns the key of a step's receipt.
func Key(scope countersign.Scope, job string, kind Kind, name string) receipt.Key {
	return receipt.Key{Namespace: Namespace(scope), Occurrence: job, Effect: effectPrefix + string(kind) + "/" + name}
}

// Parse splits the effect name of a step's receipt into the step's kind and name. ok is false for other effects.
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

// IsReservedEffect reports whether an effect name has the prefix that the library reserves for steps, including kinds
// of steps that later releases add.
func IsReservedEffect(effect string) bool { return strings.HasPrefix(effect, effectPrefix) }

// IsStep reports whether a receipt belongs to a step, or to the history of a flow.
func IsStep(key receipt.Key) bool {
	_, _, ok := Parse(key.Effect)
	return ok && isJobID(key.Occurrence)
}

// CallKey returns the key of a call's record in the ledger.
func CallKey(job, name string) string { return CallPrefix + job + "/" + name }

// ParseCallKey returns the job id and the step name in a key from [CallKey]. ok is false for the keys of gates.
func ParseCallKey(key string) (job, name string, ok bool) {
	rest, isReserved := strings.CutPrefix(key, CallPrefix)
	job, name, _ = strings.Cut(rest, "/")
	if !isReserved || name == "" || !isJobID(job) {
		return "", "", false
	}
	return job, name, true
}

func isJobID(id string) bool { return len(id) == 64 && strings.Trim(id, "0123456789abcdef") == "" }

// ProviderKey returns the idempotency key that a step sends to another system.
func ProviderKey(globalID, name string) string { return digest.Of(keyTag, globalID, name)[:32] }

// globalIDTag is a part of every GlobalID, so it must never change.
const globalIDTag = "countersign/occurrence-global/v1"

// GlobalID returns the idempotency key under which other systems know a job: a hash of the store's id and the job's id.
func GlobalID(storeID, job string) string { return digest.Of(globalIDTag, storeID, job) }

// IsRandomID reports whether an id has the form of [crypto/rand.Text], like those that the library generates. Somebody
// may enqueue an id of another form again, even if a wrapper or a remote caller says that it is random.
func IsRandomID(id string) bool {
	const alphabet, shortest = "ABCDEFGHIJKLMNOPQRSTUVWXYZ234567", 26
	return len(id) >= shortest && strings.Trim(id, alphabet) == ""
}

// GiveUpSuffix is appended to a job kind's name to get the kind of its compensations.
const GiveUpSuffix = ":give-up"

// CheckRecordable returns a [*countersign.MalformedError] if a job's kind or id is one that only the store may enqueue.
// Call it for jobs that come from other programs.
func CheckRecordable(trigger, id string) error {
	if _, _, isChild := ParseChildID(id); isChild {
		return &countersign.MalformedError{Field: "idempotency id", Reason: "is that of a flow's child: choose another one"}
	}
	if strings.HasSuffix(trigger, GiveUpSuffix) || IsCleanUp(trigger) {
		return &countersign.MalformedError{Field: "trigger", Reason: "is that of compensations, which only the store records: choose another name"}
	}
	return nil
}
