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

// The primary key of a job is its queue's key and a number, which follows the order of recording. The due index has all
// that a claim needs: it is ordered by queue, kind, phase and at.
type (
	// A QueueRow maps a scope to the key by which jobs and other rows refer to their queue.
	QueueRow struct {
		Key int64
		countersign.Scope
	}

	// A QueueTriggerRow has the settings and counters of one job kind in one queue. Claims lock it.
	QueueTriggerRow struct {
		Queue   int64
		Trigger string
		occurrence.Settings
		// Leases is an upper bound of the kind's running jobs. A claim counts them exactly when it nears the limit.
		Leases int

		RateAt  time.Time // when the rate limit's bucket is full again: see [queuerules.Bucket]
		Defined string    // the [occurrence.Definition] that a claim has applied last, in JSON; see also [Overrides]

		// Turn orders queues for round-robin. It says when a claim has last served this kind in this queue while others
		// waited, in the unit of job numbers. It is only a hint.
		Turn uint64
		// KeyTurns is the encoded [KeyTurns], for round-robin among limit keys. It is only a hint too.
		KeyTurns []byte

		// Configured says in JSON which settings are a tenant's own. Package jobqueue reads and writes it.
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

// Compare orders keys as the table does. Transactions lock the rows in this order.
func (k QueueTriggerKey) Compare(other QueueTriggerKey) int {
	return cmp.Or(cmp.Compare(k.Queue, other.Queue), cmp.Compare(k.Trigger, other.Trigger))
}

// Key returns the row's primary key.
func (r QueueTriggerRow) Key() QueueTriggerKey { return QueueTriggerKey{r.Queue, r.Trigger} }

// In returns the look-up for this kind's jobs in one phase.
func (r QueueTriggerRow) In(p Phase) OccurrenceRow {
	return OccurrenceRow{Queue: r.Queue, Item: ItemOf(r.Trigger), Phase: p}
}

// StoppingAt returns the look-up for this kind's cancelled jobs whose leases have not ended by now, and which may still
// be running.
func (r QueueTriggerRow) StoppingAt(now time.Time) OccurrenceRow {
	row := r.In(Cancelled)
	row.At = now.UnixMicro()
	return row
}

// IsUnlimited reports whether the kind has no concurrency limit, so that claims need not count its leases. They store
// [occurrence.Unlimited] in Leases instead, which forces a count as soon as the kind has a limit again.
func (r QueueTriggerRow) IsUnlimited() bool { return r.LiveLeases == occurrence.Unlimited }

// AreAttemptsUnlimited reports whether a job of this kind is retried without limit: see
// [queuerules.AreAttemptsUnlimited]. It decodes the definition only for a job with an order key.
func (r QueueTriggerRow) AreAttemptsUnlimited(job queuerules.Item) bool {
	return job.OrderKey != "" && queuerules.AreAttemptsUnlimited(job, r.AttemptLimit, r.Definition())
}

// Bucket returns the token bucket of the kind's rate limit.
func (r QueueTriggerRow) Bucket() queuerules.Bucket {
	return queuerules.Bucket{Limit: r.RateLimit, FullAt: r.RateAt}
}

// FormerDefaultConcurrency is the concurrency limit of a kind whose definition was stored without one, by formats 1 to
// 7.
const FormerDefaultConcurrency = 32

// A storedDefinition is the JSON form of an [occurrence.Definition]. It always includes LiveLeases, so that a kind
// without a limit differs from one with [FormerDefaultConcurrency].
type storedDefinition struct {
	AttemptLimit int `json:",omitzero"`
	LiveLeases   int
	RateLimit    occurrence.RateLimit `json:",omitzero"`
	GivesUp      bool                 `json:",omitzero"`
}

// Definition decodes the column defined: the kind's options as a claim has last applied them. If they were stored
// without a concurrency, it fills in [FormerDefaultConcurrency].
func (r QueueTriggerRow) Definition() (d occurrence.Definition) {
	if defined := r.ProgramDefined(); defined != "" {
		d.LiveLeases = FormerDefaultConcurrency
		_ = json.Unmarshal([]byte(defined), &d) // a damaged one is replaced by the next claim
	}
	return d
}

// EncodeDefinition returns a kind's definition as the JSON for the column defined.
func EncodeDefinition(d occurrence.Definition) string {
	text, _ := json.Marshal(storedDefinition(d)) // numbers can always be encoded
	return string(text)
}

// Overrides says which limits of a job kind an operator has set. They hold until an operator changes them, whatever the
// program says in definitions and in ConfigureTrigger. Otherwise a rolling deployment would undo them, because its
// claims apply the old and the new options alternately.
//
// The operator's values are in the usual columns, so claims obey them without knowing of overrides.
type Overrides struct{ LiveLeases, RateLimit bool }

// hiddenLimits are the program's values of the overridden limits. A field is nil if its limit is not overridden.
//
// They are the last member of the JSON in the column defined. In a stored row without that member, the operator's
// values stay until the program changes them.
type hiddenLimits struct {
	LiveLeases *int                  `json:",omitzero"`
	RateLimit  *occurrence.RateLimit `json:",omitzero"`
}

const (
	overrideKey = `"Override":`

	// noDefinition stands for an empty column beside an override, because {} is the zero definition.
	noDefinition = `{"NoDefinition":true}`
)

// Overrides returns which limits an operator has set.
func (r QueueTriggerRow) Overrides() Overrides {
	hidden := r.hiddenLimits()
	return Overrides{LiveLeases: hidden.LiveLeases != nil, RateLimit: hidden.RateLimit != nil}
}

func (r QueueTriggerRow) hiddenLimits() (hidden hiddenLimits) {
	if _, value, ok := strings.Cut(r.Defined, overrideKey); ok {
		_ = json.Unmarshal([]byte(strings.TrimSuffix(value, "}")), &hidden) // verify reports a damaged one
	}
	return hidden
}

// ProgramDefined returns the column defined without the part that an operator's override has added. It cuts the text
// instead of decoding it, because every claim calls it.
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

// WithOverrides returns the row with the operator's values for some limits. r must have no overrides.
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
