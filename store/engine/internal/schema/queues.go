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

// The primary key of a job is its queue's key and a sequence number, which follows the order of enqueuing. One index
// has all that a claim needs to find due jobs: it is ordered by queue, job kind, state and the sort column "at".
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
		// Leases is an upper bound on the number of running jobs of this kind. A claim counts these jobs exactly when
		// the bound nears the concurrency limit.
		Leases int

		RateAt  time.Time // when the rate limit's token bucket is full again: see [queuerules.Bucket]
		Defined string    // the job kind's options as a claim has last applied them, in JSON; see also [Overrides]

		// Turn is when a claim has last served this job kind in this queue while other queues waited, so that claims
		// can serve queues round-robin. The time is encoded by [NumberAt]. It is only a hint.
		Turn uint64
		// KeyTurns encodes which limit keys (such as customers) claims have served last, so that they can serve these
		// keys round-robin: see [KeyTurns]. It is only a hint.
		KeyTurns []byte

		// Configured says in JSON which of this row's settings were configured for the tenant's queue itself. Package
		// jobqueue reads and writes it.
		Configured string
	}
)

// The tables and common queries of queues.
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

// In returns the search key that finds the jobs of this kind and queue in the stored state p.
func (r QueueTriggerRow) In(p Phase) OccurrenceRow {
	return OccurrenceRow{Queue: r.Queue, Item: ItemOf(r.Trigger), Phase: p}
}

// StoppingAt returns the search key that finds this kind's cancelled jobs whose leases have not ended by now, and which
// may still be running.
func (r QueueTriggerRow) StoppingAt(now time.Time) OccurrenceRow {
	row := r.In(Cancelled)
	row.At = now.UnixMicro()
	return row
}

// IsUnlimited reports whether the job kind has no concurrency limit, so that claims need not count its leases. Claims
// then store [occurrence.Unlimited] in Leases, which forces a count as soon as the kind has a limit again.
func (r QueueTriggerRow) IsUnlimited() bool { return r.LiveLeases == occurrence.Unlimited }

// AreAttemptsUnlimited reports whether a job of this kind is retried without limit: see
// [queuerules.AreAttemptsUnlimited]. Only a job with an order key can be, so the kind's stored options are decoded only
// for such a job.
func (r QueueTriggerRow) AreAttemptsUnlimited(job queuerules.Item) bool {
	return job.OrderKey != "" && queuerules.AreAttemptsUnlimited(job, r.AttemptLimit, r.Definition())
}

// Bucket returns the token bucket of the kind's rate limit.
func (r QueueTriggerRow) Bucket() queuerules.Bucket {
	return queuerules.Bucket{Limit: r.RateLimit, FullAt: r.RateAt}
}

// FormerDefaultConcurrency is the concurrency limit of a job kind whose stored options have none. Storage formats 1 to
// 7 wrote such options.
const FormerDefaultConcurrency = 32

// A storedDefinition is the JSON form of a job kind's options, an [occurrence.Definition]. It always includes
// LiveLeases, the concurrency limit, because a missing value means [FormerDefaultConcurrency] and not "no limit".
type storedDefinition struct {
	AttemptLimit int `json:",omitzero"`
	LiveLeases   int
	RateLimit    occurrence.RateLimit `json:",omitzero"`
	GivesUp      bool                 `json:",omitzero"`
}

// Definition returns the job kind's options as a claim has last stored them in the column "defined". If they were
// stored without a concurrency limit, it fills in [FormerDefaultConcurrency].
func (r QueueTriggerRow) Definition() (d occurrence.Definition) {
	if defined := r.ProgramDefined(); defined != "" {
		d.LiveLeases = FormerDefaultConcurrency
		_ = json.Unmarshal([]byte(defined), &d) // the next claim replaces damaged JSON
	}
	return d
}

// EncodeDefinition returns a job kind's options as the JSON that is stored in the column "defined".
func EncodeDefinition(d occurrence.Definition) string {
	text, _ := json.Marshal(storedDefinition(d)) // numbers can always be encoded
	return string(text)
}

// Overrides says which limits of a job kind an operator has set. These limits hold until an operator changes them,
// whatever the program sets in the kind's options or with ConfigureTrigger. Otherwise a rolling deployment would undo
// them, because its claims apply the old and the new options alternately.
//
// The operator's values are in the usual columns, so claims obey them without knowing of overrides.
type Overrides struct{ LiveLeases, RateLimit bool }

// hiddenLimits keeps the program's own values of the limits that an operator has overridden. A field is nil if its
// limit is not overridden.
//
// These values are the last member of the JSON in the column "defined". In a stored row without that member, the
// operator's values stay until the program changes them.
type hiddenLimits struct {
	LiveLeases *int                  `json:",omitzero"`
	RateLimit  *occurrence.RateLimit `json:",omitzero"`
}

const (
	overrideKey = `"Override":`

	// noDefinition is the JSON to which an operator's override is added if the job kind has no stored options. {} can't
	// serve, because it means that the options are stored and all zero.
	noDefinition = `{"NoDefinition":true}`
)

// Overrides returns which of the job kind's limits an operator has overridden.
func (r QueueTriggerRow) Overrides() Overrides {
	hidden := r.hiddenLimits()
	return Overrides{LiveLeases: hidden.LiveLeases != nil, RateLimit: hidden.RateLimit != nil}
}

func (r QueueTriggerRow) hiddenLimits() (hidden hiddenLimits) {
	if _, value, ok := strings.Cut(r.Defined, overrideKey); ok {
		_ = json.Unmarshal([]byte(strings.TrimSuffix(value, "}")), &hidden) // store verification reports bad JSON
	}
	return hidden
}

// ProgramDefined returns the JSON of the job kind's options as the program has defined them, without the member that an
// operator's override has added. It cuts the text instead of decoding it, because every claim calls it.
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

// WithOverrides returns the row with an operator's values in place of the limits that the parameter limits selects. It
// saves the program's own values in Defined. r must have no overrides yet.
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
