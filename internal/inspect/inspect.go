// Package inspect lets package ops read across all queues, owners and handlers of a store. The interfaces of package
// store have no such reads, and are frozen.
package inspect

import (
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/jobwait"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/relay"
)

// ListOwners is the request of [Reader.ListOwners].
type ListOwners struct {
	Prefix string // of their ids
	After  string // the last id of the page before
	Limit  int    // at least 1
}

// A Depth says at which jobs of a trigger a search looks, if no index leads to those that it wants.
type Depth int

const (
	AllJobs    Depth = iota // that are not pruned, so its reads grow with the finished ones
	RecentJobs              // the last of each state, and for a unique key also those that a found job has replaced
)

// RecentJobsOfState is how many jobs of a trigger [RecentJobs] means in each state.
const RecentJobsOfState = 1_000

// FoundJobs is the result of [Reader.FindJobs].
type FoundJobs struct {
	Jobs        []occurrence.Occurrence
	WithTrigger []countersign.Scope
	IsPartial   bool // the id is a unique key, and the depth has left out jobs of its trigger
}

// ListJobs is the request of [Reader.ListJobs].
type ListJobs struct {
	Scopes  []countersign.Scope
	Trigger string // empty is all
	Name    string // empty is all; otherwise see [IsNamed]
	Flows   bool   // only flows
	State   occurrence.State
	Held    bool         // of the waiting jobs only the held ones, in the order of their recording
	Wait    jobwait.Wait // of the waiting jobs only those with this reason. A page before the last can then be short or empty
	Since   time.Time    // only for jobs that have ended
	Until   time.Time    // only for jobs that have ended. It only saves reads, so later ones can be returned
	Newest  bool         // only for jobs that have ended
	Limit   int
	After   string

	// Each of these chooses flows in the order of their recording, whatever the State.
	Deadlocked bool           // those that wait for each other
	List       flowstore.List // those with unread signals, or those with a warning
}

// FindCaused is the request of [Reader.FindCaused].
type FindCaused struct {
	Scopes      []countersign.Scope
	Cause       countersign.Subject
	From, Until time.Time // when the cause was handled
	ID          string    // of the cause; if the result is partial, it still has the jobs with this idempotency id
	Limit       int

	// IsSettled says that all which the cause has recorded was committed before the reader was made. The search may
	// then rely on what earlier ones have read.
	IsSettled bool
}

// Caused is the result of [Reader.FindCaused].
type Caused struct {
	Jobs []occurrence.ReadOccurrence // in the order of their recording
	Work int                         // about how many look-ups and rows it has taken

	// IsPartial says that too many jobs were recorded in that time to look at all of them.
	IsPartial bool
}

// ListEffects is the request of [Reader.ListEffects].
type ListEffects struct {
	Failed bool // only those whose last attempt has failed
	Limit  int
	After  string
}

// An Effect is an effect with its owner.
type Effect struct {
	Owner string
	relay.EffectStatus
}

// Found is the result of [Reader.FindByPrefix].
type Found struct {
	Owners     []durable.Head
	Messages   []once.Answered
	Deliveries []ack.Record
}

// AbandonedNote is the note of a claimed job whose lease has ended by the store's clock.
const AbandonedNote = "Its lease has ended, so its worker is probably gone. It goes on when a worker claims it again."

// WithoutCaller returns the id that package idempotency gives to a request that has a key and no caller.
func WithoutCaller(key string) string { return `"" ` + key }

// FindSent is the request of [Reader.FindSent].
type FindSent struct {
	Cause countersign.Subject
	Limit int // of the effects that are returned

	// IsThorough raises the number of rows that are looked at. Only that of the reader's first request counts.
	IsThorough bool

	// If the outbox has more rows than were looked at, these say where else to look: among the effects of one owner, and among those
	// of the owners that were created at some times. Whatever is found there must have the cause, too.
	Owner string
	Times []time.Time
}

// Sent is the result of [Reader.FindSent].
type Sent struct {
	// Effects has the parked ones first, then the pending ones, then those that were not applied, and then the rest. Each group is in
	// the order of the commits.
	Effects []SentEffect
	HasMore bool // than the limit
	Work    int  // how many rows it has read

	// These say which effects were not all looked at.
	MissesPending, MissesPublished bool

	// LastUnknown is the latest commit of an effect that was looked at and has no origin. It is zero if all have one.
	LastUnknown time.Time
}

// A SentEffect is an effect that was found by its cause.
type SentEffect struct {
	Owner, ID, Kind, Tenant string
	IsApplied               bool
}

// Subject returns the effect's subject.
func (e SentEffect) Subject() countersign.Subject {
	return countersign.NewSubject(countersign.EffectSubject, e.Owner, e.ID)
}

// A TokenKind says what a token can be, by its form.
type TokenKind int

// The kinds of tokens.
const (
	OtherToken    TokenKind = iota // evidence, or the id of an outbox message
	GlobalID                       // of a job
	ProviderKey                    // of a step, a call or a delivery
	PublicationID                  // of an effect
)

// FindToken is the request of the searches by a token, such as [Reader.FindJobByToken].
type FindToken struct {
	Token   string
	Kind    TokenKind
	Results bool // the result of a call, which is a payload, counts as its evidence

	// How many records of each state are looked at.
	Unfinished, Finished int
}

// Usage says which features a store uses. Finished records count too.
type Usage struct {
	Jobs       bool
	Schedules  bool
	Effects    bool
	Deliveries bool // also refusals, dead letters and failing messages
	Observers  bool // also projections
	Owners     bool // other than those of the outbox
}
