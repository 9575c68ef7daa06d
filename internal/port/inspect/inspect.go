// Package inspect lets package ops read across all queues, owners and handlers of a store. The interfaces of package store have no
// such reads, and are frozen.
package inspect

import (
	"context"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/jobwait"
	"github.com/countersign/countersign/internal/port/flowstore"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/relay"
)

// A Reader serves one look at a store, in one goroutine: it remembers the queues. The rows that it reads don't grow with the finished
// records, and its reads don't grow with the queues. Jobs come without payloads and receipts, unless a method says otherwise.
type Reader interface {
	// Now returns the store's time.
	Now(ctx context.Context) (time.Time, error)

	// ListJobs returns a page of the jobs in one state, in one order over all queues.
	ListJobs(ctx context.Context, req ListJobs) (occurrence.Page, error)

	// FindJobs returns the jobs that have this idempotency id, those with this unique key, the unfinished ones with this order key, and
	// the queues that have a trigger with this name: see [IsNamed]. For a unique key, it looks at the jobs of the key's trigger.
	FindJobs(ctx context.Context, scopes []countersign.Scope, id string, depth Depth) (FoundJobs, error)

	// ListProcesses returns a page of the processes and of the remote workers that have a stream, in no particular order. now is the
	// store's time. after is "" for the first page, and next for the last one.
	ListProcesses(ctx context.Context, now time.Time, after string) (page []Process, next string, err error)

	// ListLeaseHolders returns the sorted names of the workers whose leases have not ended. It looks at all leases of the queues.
	ListLeaseHolders(ctx context.Context, scopes []countersign.Scope, now time.Time) ([]string, error)

	// FindJobsOfWorker returns jobs that are leased to the listed workers with this name, or to those of the processes or the host with
	// it. Only if there is such a worker, it looks at all leases.
	FindJobsOfWorker(ctx context.Context, scopes []countersign.Scope, name string, limit int) ([]occurrence.Occurrence, error)

	// FindSchedules returns the schedules with this id, by their queues.
	FindSchedules(ctx context.Context, scopes []countersign.Scope, id string) (map[countersign.Scope]occurrence.ScheduleStatus, error)

	// FindTicks returns the ids of the jobs that a schedule has recorded, and that are not pruned. It looks at the jobs of the queue.
	// isPartial says that the depth has left some of those out.
	FindTicks(ctx context.Context, scope countersign.Scope, s occurrence.Schedule, depth Depth) (ids []string, isPartial bool, err error)

	// Scan looks at the names of all records, and returns those that have id as a part of one, and what these have caused.
	Scan(ctx context.Context, scopes []countersign.Scope, id string) ([]countersign.Subject, error)

	// FindJobsByID returns jobs whose ids begin with these lower-case hexadecimal digits.
	FindJobsByID(ctx context.Context, scopes []countersign.Scope, prefix string, limit int) ([]occurrence.Occurrence, error)

	// FindJobsAt returns those of these jobs that exist.
	FindJobsAt(ctx context.Context, jobs []occurrence.ReadOccurrence) ([]occurrence.Occurrence, error)

	// ReadPayloadStarts returns the first bytes of the payloads of those of these jobs that exist, by their ids.
	ReadPayloadStarts(ctx context.Context, jobs []occurrence.ReadOccurrence, length int) (map[string]string, error)

	// ReadJob returns a job with its payload and its receipts. hasAllReceipts is false if there can be more in other namespaces.
	ReadJob(ctx context.Context, job occurrence.ReadOccurrence) (o occurrence.Occurrence, hasAllReceipts bool, err error)

	// FindCaused returns jobs that something has recorded.
	FindCaused(ctx context.Context, req FindCaused) (Caused, error)

	// ListEffects returns a page of the effects that have no receipt and are not parked, without payloads. A page before the last can be empty.
	ListEffects(ctx context.Context, req ListEffects) (effects []Effect, next string, err error)

	// ReadPartitions returns what each request finds: by Key, with Source or After. All have the first one's Limit, Source and Skipped,
	// which needs a Source.
	ReadPartitions(ctx context.Context, reqs []eventlog.ReadPartitions) (map[eventlog.ObserverKey][]eventlog.Partition, error)

	// FindRefused returns a refused delivery of each gate that has one with this key.
	FindRefused(ctx context.Context, key string) ([]ack.RefusedDelivery, error)

	// FindByPrefix returns records whose ids begin with prefix: at most limit of each kind. Those with just that id can be missing.
	FindByPrefix(ctx context.Context, prefix string, limit int) (Found, error)

	// ListOwners returns owners in the order of their ids, without those of the outbox. Only the last page is short.
	ListOwners(ctx context.Context, req ListOwners) ([]durable.Head, error)

	// ReadCommitTimes returns when an owner's records after a position were committed, or its snapshot, by their positions.
	ReadCommitTimes(ctx context.Context, owner string, after uint64, limit int) (map[uint64]time.Time, error)
}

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

	// IsSettled says that all which the cause has recorded was committed before the reader was made. The search may then rely on what
	// earlier ones have read.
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
