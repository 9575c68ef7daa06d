package otel

import (
	"github.com/countersign/countersign/ops"
	"go.opentelemetry.io/otel/metric"
)

// storageGauges are the gauges of [ops.Storage]. What is unknown has no series.
type storageGauges struct {
	rows, size, late, oldSnapshot metric.Int64Observable
	keep, behind, snapshotAge     metric.Float64Observable
}

func newStorageGauges(count func(name, unit, description string) metric.Int64Observable, age func(name, description string) metric.Float64Observable) storageGauges {
	return storageGauges{
		rows:        count("countersign.storage.rows", "{row}", "The rows of a kind of records. Large numbers are estimates."),
		size:        count("countersign.storage.size", "By", "The space that a kind of records takes, with its indexes. It can be an estimate."),
		keep:        age("countersign.retention.period", "How long a kind of records is kept. Kinds without a period have no series."),
		behind:      age("countersign.retention.behind", "How long ago the next pass of pruning became due."),
		late:        count("countersign.retention.late", "", "1 if pruning has missed a whole pass or has stopped, otherwise 0."),
		oldSnapshot: count("countersign.storage.old_snapshot", "", "1 if an old snapshot keeps the database from reusing space, otherwise 0."),
		snapshotAge: age("countersign.storage.old_snapshot_age", "The age of that snapshot, if it is known, or 0 if there is none."),
	}
}

func (g storageGauges) observe(o metric.Observer, s ops.Storage) {
	if s.Kinds[0].Retention == "unknown" { // it is an adapter
		return
	}
	for _, k := range s.Kinds {
		g.observeKind(o, k)
	}
	held := s.OldSnapshot
	o.ObserveInt64(g.oldSnapshot, oneIf(held != nil))
	switch {
	case held == nil:
		o.ObserveFloat64(g.snapshotAge, 0)
	case !held.Since.IsZero():
		o.ObserveFloat64(g.snapshotAge, max(s.Now.Sub(held.Since), 0).Seconds())
	}
}

func (g storageGauges) observeKind(o metric.Observer, k ops.RecordKind) {
	with := labels{"records", k.Name}.option()
	if k.Rows >= 0 {
		o.ObserveInt64(g.rows, k.Rows, with)
	}
	if k.Bytes >= 0 {
		o.ObserveInt64(g.size, k.Bytes, with)
	}
	if k.Retention == "period" {
		o.ObserveFloat64(g.keep, k.Keep.Seconds(), with)
	}
	if k.Retention == "period" || k.Retention == "contract" {
		o.ObserveFloat64(g.behind, k.Behind.Seconds(), with)
		o.ObserveInt64(g.late, oneIf(k.Problem != ""), with)
	}
}

func oneIf(isTrue bool) int64 {
	if isTrue {
		return 1
	}
	return 0
}
