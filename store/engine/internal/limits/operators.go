package limits

import (
	"time"

	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/store/engine/internal/schema"
)

// NamedLimitOf returns a limit as operators see it, without its triggers.
func NamedLimitOf(row schema.LimitRow) inspect.NamedLimit {
	return inspect.NamedLimit{EventStore: row.EventStore, Name: row.Name, Code: row.LimitOptions, Override: limitValuesOf(row.Override)}
}

// LimitKeyOf returns a key as operators see it, without its running jobs.
func LimitKeyOf(row schema.LimitKeyRow, now time.Time) inspect.LimitKeyUse {
	key := inspect.LimitKeyUse{Key: row.Key, Configured: limitValuesOf(row.Configured), Override: limitValuesOf(row.Override)}
	if row.PausedUntil.After(now) {
		key.PausedUntil = row.PausedUntil
	}
	return key
}

func limitValuesOf(column string) inspect.LimitValues {
	return inspect.LimitValues(schema.DecodeLimitValues(column))
}
