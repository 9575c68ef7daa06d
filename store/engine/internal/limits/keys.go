package limits

import (
	"cmp"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// The queries of limits, of the triggers that have some, and of keys.
var (
	LimitByName   = table.NewQuery(schema.LimitTable, "event_store name", "")
	LockLimit     = table.With(LimitByName, table.Locked)
	LimitsOf      = table.NewQuery(schema.LimitTable, "event_store", "")
	TriggerByName = table.NewQuery(schema.LimitedTriggerTable, "event_store trigger_id", "")
	TriggersOf    = table.NewQuery(schema.LimitedTriggerTable, "event_store", "")
	KeyByName     = table.NewQuery(schema.LimitKeyTable, "event_store name limit_key", "")
	KeysAfter     = table.NewQuery(schema.LimitKeyTable, "event_store", "name limit_key")

	lockLimitIfFree = table.With(LockLimit, table.SkipLocked)
)

// A Key names what is counted: a key of a limit in an event store. It is empty if the limit is not per key.
type Key struct{ Limit, Key string }

func (k Key) compare(other Key) int {
	return cmp.Or(cmp.Compare(k.Limit, other.Limit), cmp.Compare(k.Key, other.Key))
}

func (k Key) row(eventStore string) schema.LimitKeyRow {
	return schema.LimitKeyRow{EventStore: eventStore, Limit: k.Limit, Key: k.Key}
}

func keyOfRow(row schema.LimitKeyRow) Key { return Key{row.Limit, row.Key} }

// KeyOf returns where a job counts in a limit. limitKey is the one that it was recorded with.
func KeyOf(limit schema.LimitRow, queue countersign.Scope, limitKey string) Key {
	if !limit.PerKey {
		return Key{Limit: limit.Name}
	}
	return Key{limit.Name, cmp.Or(limitKey, queue.Namespace)}
}

// KindOf returns the trigger whose limits hold for the jobs of this one. That is another one only for compensations.
func KindOf(trigger string) string {
	return jobqueue.CompensatedKey(schema.QueueTriggerKey{Trigger: trigger}).Trigger
}

// LockToChange returns the read that locks a limit for anything but a claim. It gets its turn among the claims, which can lock the limit
// all the time.
func LockToChange(eventStore, name string) *table.Read[schema.LimitRow] {
	read := table.Find(LockLimit, limitNamed(eventStore, name))
	read.Eager = true
	return read
}

func limitNamed(eventStore, name string) schema.LimitRow {
	row := schema.LimitRow{EventStore: eventStore}
	row.Name = name
	return row
}
