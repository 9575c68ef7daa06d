package schema

import (
	"encoding/json"
	"time"

	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// Named limits belong to an event store. Package limits explains how these rows are used.
type (
	// A LimitRow is a named limit. Whoever changes one of its keys locks it.
	LimitRow struct {
		EventStore string
		occurrence.LimitDefinition
		ConfirmedAt time.Time // when a worker with these options was last seen
		ConfirmedBy string    // its name
		Override    string    // an operator's [LimitValues], or empty
	}

	// A LimitedTriggerRow names the limits of a trigger and of its compensations, in all queues. A trigger without limits has no row.
	LimitedTriggerRow struct {
		EventStore  string
		Trigger     string
		Limits      []string  // ascending
		ConfirmedAt time.Time // when a worker with this list was last seen
		ConfirmedBy string    // its name
	}

	// A LimitKeyRow has the use of one key of a limit. A limit that is not per key has one, with the empty key. A missing row is
	// a key that is not in use.
	LimitKeyRow struct {
		EventStore string
		Limit      string
		Key        string

		Places      []byte    // the jobs that may be running: see limits.Place
		RateAt      time.Time // see [queuerules.Bucket]
		PausedUntil time.Time
		UsedAt      time.Time // when one of these three was last written

		Configured string // the program's [LimitValues] for this key, or empty
		Override   string // an operator's
	}
)

// The tables of named limits.
var (
	LimitTable = table.New("limits", func(r *LimitRow) []table.Column {
		return []table.Column{
			table.Key("event_store", &r.EventStore).Max(idBytes),
			table.Key("name", &r.Name).Max(idBytes),
			table.Optional("concurrency", &r.Concurrency),
			table.Optional("rate_count", &r.RateLimit.Count),
			table.Optional("rate_period", (*int64)(&r.RateLimit.Period)),
			table.Optional("rate_burst", &r.RateLimit.Burst),
			table.Optional("per_key", &r.PerKey),
			table.Required("confirmed_at", &r.ConfirmedAt),
			table.Required("confirmed_by", &r.ConfirmedBy).Max(idBytes),
			table.Optional("overridden", &r.Override),
		}
	})
	LimitedTriggerTable = table.New("limited_triggers", func(r *LimitedTriggerRow) []table.Column {
		return []table.Column{
			table.Key("event_store", &r.EventStore).Max(idBytes),
			table.Key("trigger_id", &r.Trigger).Max(idBytes),
			table.Required("limit_names", &r.Limits),
			table.Required("confirmed_at", &r.ConfirmedAt),
			table.Required("confirmed_by", &r.ConfirmedBy).Max(idBytes),
		}
	})
	LimitKeyTable = table.New("limit_keys", func(r *LimitKeyRow) []table.Column {
		return []table.Column{
			table.Key("event_store", &r.EventStore).Max(idBytes),
			table.Key("name", &r.Limit).Max(idBytes),
			table.Key("limit_key", &r.Key).Max(idBytes),
			table.Optional("places", &r.Places),
			table.Optional("rate_at", &r.RateAt),
			table.Optional("paused_until", &r.PausedUntil),
			table.Optional("used_at", &r.UsedAt),
			table.Optional("configured", &r.Configured),
			table.Optional("overridden", &r.Override),
		}
	})
)

// LimitValues replace those of a limit. A nil field replaces nothing, and a zero one lifts that part of the limit.
type LimitValues struct {
	Concurrency *int                  `json:",omitzero"`
	RateLimit   *occurrence.RateLimit `json:",omitzero"`
}

// DecodeLimitValues reads a column that has values.
func DecodeLimitValues(text string) (v LimitValues) {
	if text != "" {
		_ = json.Unmarshal([]byte(text), &v) // verify reports a damaged one
	}
	return v
}

// Encode returns the values as a column has them.
func (v LimitValues) Encode() string {
	if v == (LimitValues{}) {
		return ""
	}
	text, _ := json.Marshal(v) // numbers can always be encoded
	return string(text)
}

// Over returns options in which the values have replaced others.
func (v LimitValues) Over(o occurrence.LimitOptions) occurrence.LimitOptions {
	if v.Concurrency != nil {
		o.Concurrency = *v.Concurrency
	}
	if v.RateLimit != nil {
		o.RateLimit = *v.RateLimit
	}
	return o
}

// Options returns what holds for the keys that have no values of their own.
func (r LimitRow) Options() occurrence.LimitOptions {
	return DecodeLimitValues(r.Override).Over(r.LimitOptions)
}

// Options returns what holds for the key. Its own values come before the limit's, and at each level an operator's come first.
func (r LimitKeyRow) Options(limit LimitRow) occurrence.LimitOptions {
	if !limit.PerKey { // the row can have values from when it was
		return limit.Options()
	}
	configured := DecodeLimitValues(r.Configured).Over(limit.Options())
	return DecodeLimitValues(r.Override).Over(configured)
}
