package schema

import (
	"cmp"
	"encoding/json"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	queuerules "github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// The row types for queues and for the settings of their job kinds.
//
// A job's primary key is its queue's key plus a sequence number, which follows the order of enqueuing. A claim finds
// due jobs in one index, ordered by queue, job kind, state and the sort column "at".
type (
	// A QueueRow maps a queue's name, its Scope, to the integer key by which jobs and other rows refer to the queue.
	QueueRow struct {
		Key int64
		countersign.Scope
	}

	// A QueueTriggerRow has the settings and counters of one job kind in one queue. Claims lock it.
	QueueTriggerRow struct {
		Queue   int64
		Trigger string
		occurrence.Settings
		// Leases is an upper bound on the number of running jobs of this kind. When it nears the concurrency limit, a
		// claim replaces it with an exact count.
		Leases int

		RateAt time.Time // when the rate limit's token bucket is full again: see [queuerules.Bucket]
		// Defined is the job kind's options as the application's code declares them, in JSON. Claims keep it up to
		// date. While an operator overrides a limit, the JSON also saves the limit's previous value: see [Overrides].
		Defined string

		// Turn is when a claim last leased jobs of this kind from this queue while other queues were waiting. Claims
		// use it to serve the queues round-robin. The time is encoded by [NumberAt], and is only a hint.
		Turn uint64
		// KeyTurns records whose jobs were leased last, by limit key: a value such as a customer id. Claims use it to
		// serve these keys round-robin. It is only a hint. See [KeyTurns] for the encoding.
		KeyTurns []byte

		// Configured lists, in JSON, the job kind's settings that were set specifically for this tenant's queue. All
		// other settings follow the application's defaults. Package jobqueue reads and writes the JSON.
		Configured string
	}
)

// The tables of queues and of their job kinds' settings, and the query that finds a queue by its name.
var (
	QueueTable = table.New("queues", func(r *QueueRow) []table.Column {
		return []table.Column{
			table.Key("queue_key", &r.Key),
			table.Required("event_store", &r.EventStore).Max(idBytes),
			table.Required("application", &r.Application),
			table.Required("namespace", &r.Namespace).Max(idBytes),
		}
	},
		table.Index{Name: "queues_scope", Columns: "event_store application namespace", Unique: true})
	QueueTriggerTable = table.New("queue_triggers", func(r *QueueTriggerRow) []table.Column {
		return []table.Column{
			table.Key("queue_key", &r.Queue),
			table.Key("trigger_id", &r.Trigger).Max(idBytes),
			table.Required("attempt_limit", &r.AttemptLimit),
			table.Required("live_leases", &r.LiveLeases),
			table.Required("leases", &r.Leases),
			table.Optional("paused_by", &r.Paused.Operator).Max(idBytes),
			table.Optional("paused_reason", &r.Paused.Reason).Max(occurrence.MaxErrorBytes),
			table.Optional("paused_at", &r.Paused.At),
			table.Optional("rate_count", &r.RateLimit.Count),
			table.Optional("rate_period", (*int64)(&r.RateLimit.Period)),
			table.Optional("rate_burst", &r.RateLimit.Burst),
			table.Optional("rate_at", &r.RateAt),
			table.Optional("defined", &r.Defined),
			table.Optional("last_turn", &r.Turn),
			table.Optional("key_turns", &r.KeyTurns),
			table.Optional("configured", &r.Configured),
		}
	})

	QueueByScope = table.NewQuery(QueueTable, "event_store application namespace", "")
)

// A QueueTriggerKey is the primary key of a [QueueTriggerRow]: one job kind in one queue.
type QueueTriggerKey struct {
	Queue   int64
	Trigger string
}

// Compare orders two primary keys by queue and then by job kind, as their table does. Transactions lock the rows in
// this order.
func (k QueueTriggerKey) Compare(other QueueTriggerKey) int {
	return cmp.Or(cmp.Compare(k.Queue, other.Queue), cmp.Compare(k.Trigger, other.Trigger))
}

// Key returns the row's primary key.
func (r QueueTriggerRow) Key() QueueTriggerKey { return QueueTriggerKey{r.Queue, r.Trigger} }

// In returns a search key for the jobs that have r's queue, r's job kind and the state p.
func (r QueueTriggerRow) In(p Phase) OccurrenceRow {
	return OccurrenceRow{Queue: r.Queue, Item: ItemOf(r.Trigger), Phase: p}
}

// StoppingAt returns the search key for the jobs of this kind that were cancelled but may still be running. These are
// the cancelled jobs whose leases end after now.
func (r QueueTriggerRow) StoppingAt(now time.Time) OccurrenceRow {
	row := r.In(Cancelled)
	row.At = now.UnixMicro()
	return row
}

// IsUnlimited reports whether the job kind has no concurrency limit.
//
// Claims don't count the running jobs of such a kind. They set the counter r.Leases to [occurrence.Unlimited] instead.
// If a limit is set later, that value makes the next claim count the jobs.
func (r QueueTriggerRow) IsUnlimited() bool { return r.LiveLeases == occurrence.Unlimited }

// AreAttemptsUnlimited reports whether the job is retried no matter how often it fails: see
// [queuerules.AreAttemptsUnlimited]. Only a job with an order key can be. That is checked first, to avoid decoding the
// job kind's options.
func (r QueueTriggerRow) AreAttemptsUnlimited(job queuerules.Item) bool {
	return job.OrderKey != "" && queuerules.AreAttemptsUnlimited(job, r.AttemptLimit, r.Definition())
}

// Bucket returns the token bucket of the kind's rate limit.
func (r QueueTriggerRow) Bucket() queuerules.Bucket {
	return queuerules.Bucket{Limit: r.RateLimit, FullAt: r.RateAt}
}

// FormerDefaultConcurrency is the concurrency limit to assume if a job kind's stored options don't state one. Options
// written in storage formats 1 to 7 can lack the limit.
const FormerDefaultConcurrency = 32

// A storedDefinition is the JSON form of a job kind's options, an [occurrence.Definition]. It always includes
// LiveLeases, the concurrency limit, because a missing value means [FormerDefaultConcurrency] and not "no limit".
type storedDefinition struct {
	AttemptLimit int `json:",omitzero"`
	LiveLeases   int
	RateLimit    occurrence.RateLimit `json:",omitzero"`
	GivesUp      bool                 `json:",omitzero"`
}

// Definition returns the options that the program has defined for the job kind, decoded from the column "defined". If
// the stored options lack a concurrency limit, it uses [FormerDefaultConcurrency].
func (r QueueTriggerRow) Definition() (d occurrence.Definition) {
	if defined := r.ProgramDefined(); defined != "" {
		d.LiveLeases = FormerDefaultConcurrency
		// Ignore the error: the next claim overwrites damaged JSON with the program's options.
		_ = json.Unmarshal([]byte(defined), &d)
	}
	return d
}

// EncodeDefinition returns a job kind's options as the JSON that is stored in the column "defined".
func EncodeDefinition(d occurrence.Definition) string {
	text, _ := json.Marshal(storedDefinition(d)) // numbers can always be encoded
	return string(text)
}

// Overrides says whether an operator has overridden a job kind's concurrency limit (LiveLeases) and its rate limit. An
// override lasts until an operator changes it. Neither the kind's options nor ConfigureTrigger replace it. Otherwise a
// rolling deployment would undo it, because old and new processes store their options alternately.
//
// The operator's values are in the ordinary limit columns, so claims obey them without knowing of overrides.
type Overrides struct{ LiveLeases, RateLimit bool }

// hiddenLimits saves a job kind's original limits while an operator overrides them, so that they can be restored. A
// field is nil if its limit is not overridden.
//
// It is stored as the last member of the JSON object in the column "defined". Without that member, the operator's
// limits don't count as an override, and the application can replace them.
type hiddenLimits struct {
	LiveLeases *int                  `json:",omitzero"`
	RateLimit  *occurrence.RateLimit `json:",omitzero"`
}

const (
	overrideKey = `"Override":`

	// noDefinition is the JSON that stands for "this job kind has no stored options". It is needed when an operator
	// overrides a limit of such a kind, because the override is stored inside the options' JSON object. An empty object
	// can't be used, because it means that all options are zero.
	noDefinition = `{"NoDefinition":true}`
)

// Overrides returns which of the job kind's limits an operator has overridden.
func (r QueueTriggerRow) Overrides() Overrides {
	hidden := r.hiddenLimits()
	return Overrides{LiveLeases: hidden.LiveLeases != nil, RateLimit: hidden.RateLimit != nil}
}

func (r QueueTriggerRow) hiddenLimits() (hidden hiddenLimits) {
	if _, value, ok := strings.Cut(r.Defined, overrideKey); ok {
		// Ignore the error: damaged JSON is reported when the store is verified.
		_ = json.Unmarshal([]byte(strings.TrimSuffix(value, "}")), &hidden)
	}
	return hidden
}

// ProgramDefined returns the options that the program has defined for the job kind, as JSON. It removes the "Override"
// member, which is added while an operator overrides a limit. It cuts the text instead of decoding it, because every
// claim calls it.
func (r QueueTriggerRow) ProgramDefined() string {
	members, _, isOverridden := strings.Cut(r.Defined, overrideKey)
	if !isOverridden {
		return r.Defined
	}
	if defined := strings.TrimSuffix(members, ",") + "}"; defined != noDefinition {
		return defined
	}
	return ""
}

// WithoutOverrides returns the row with the program's own limits in place of those that an operator has set.
func (r QueueTriggerRow) WithoutOverrides() QueueTriggerRow {
	hidden := r.hiddenLimits()
	if hidden.LiveLeases != nil {
		r.LiveLeases = *hidden.LiveLeases
	}
	if hidden.RateLimit != nil {
		r.RateLimit = *hidden.RateLimit
	}
	r.Defined = r.ProgramDefined()
	return r
}

// WithOverrides returns a copy of r in which an operator's values replace the job kind's concurrency limit, rate limit
// or both. limits says which to replace, and values has the new values. The old values are saved in the field Defined,
// so that they can be restored. r must have no overrides yet.
func (r QueueTriggerRow) WithOverrides(limits Overrides, values occurrence.Settings) QueueTriggerRow {
	var hidden hiddenLimits
	if limits.LiveLeases {
		hidden.LiveLeases = new(r.LiveLeases)
		r.LiveLeases = values.LiveLeases
	}
	if limits.RateLimit {
		hidden.RateLimit = new(r.RateLimit)
		r.RateLimit = values.RateLimit
	}
	if hidden == (hiddenLimits{}) {
		return r
	}
	members := strings.TrimSuffix(cmp.Or(r.Defined, noDefinition), "}")
	if members != "{" {
		members += ","
	}
	value, _ := json.Marshal(hidden) // numbers can always be encoded
	r.Defined = members + overrideKey + string(value) + "}"
	return r
}
