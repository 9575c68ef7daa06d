package schema

import (
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/store/engine/internal/table"
)

type (
	// An ObserverRow has the cursor and the lease of an observer.
	ObserverRow struct {
		Key   int64
		State eventlog.ObserverState

		// PagedNext is the cursor of a projection plus one, once any owner has pages. State.Next is then stored as 0.
		PagedNext int64

		// Nothing uses these. Their columns are stored format.
		PagingFence int64
		PagingFrom  time.Time
	}

	// A PartitionRow is a partition that is set aside, or an event that was skipped.
	PartitionRow struct {
		Observer int64
		eventlog.Partition
	}
)

// The tables and common queries of observers.
var (
	ObserverTable = table.New("observers", func(r *ObserverRow) []table.Column {
		s := &r.State
		return []table.Column{
			table.Key("observer_key", &r.Key),
			table.Required("event_store", &s.Key.Sequence.Namespace.EventStore).Max(idBytes),
			table.Required("namespace", &s.Key.Sequence.Namespace.Name).Max(idBytes),
			table.Required("sequence", &s.Key.Sequence.Name).Max(idBytes),
			table.Required("name", &s.Key.Name).Max(idBytes),
			table.Required("next", &s.Next),
			table.Required("replay_before", &s.ReplayBefore),
			table.Required("incarnation", &s.Incarnation),
			table.Required("fence", &s.Fence),
			table.Optional("holder", &s.Holder).Max(idBytes),
			table.Required("lease_until", &s.LeaseUntil),
			table.Optional("paged_next", &r.PagedNext),
			table.Optional("paging_fence", &r.PagingFence),
			table.Optional("paging_from", &r.PagingFrom),
		}
	},
		table.Index{Name: "observers_name", Columns: "event_store namespace sequence name", Unique: true})
	PartitionTable = table.New("observer_partitions", func(r *PartitionRow) []table.Column {
		return []table.Column{
			table.Key("observer_key", &r.Observer),
			table.Key("source", &r.Source).Max(idBytes),
			table.Required("next", &r.From),
			table.Required("replay_before", &r.ReplayBefore),
			table.Required("attempts", &r.Attempts),
			table.Required("quarantined", &r.Quarantined),
			table.Required("retry_at", &r.RetryAt),
			table.Optional("last_error", &r.LastError).Max(eventlog.MaxErrorBytes),
			table.Optional("operator", &r.Operator).Max(idBytes),
			table.Required("operator_at", &r.OperatorAt),
			table.Optional("reason", &r.Reason).Max(eventlog.MaxErrorBytes),
		}
	})
	SkipTable = table.New("observer_skips", func(r *PartitionRow) []table.Column {
		return []table.Column{
			table.Key("observer_key", &r.Observer),
			table.Key("source", &r.Source).Max(idBytes),
			table.Key("next", &r.From),
			table.Required("replay_before", &r.ReplayBefore),
			table.Required("attempts", &r.Attempts),
			table.Required("quarantined", &r.Quarantined),
			table.Required("retry_at", &r.RetryAt),
			table.Optional("last_error", &r.LastError).Max(eventlog.MaxErrorBytes),
			table.Optional("operator", &r.Operator).Max(idBytes),
			table.Required("operator_at", &r.OperatorAt),
			table.Optional("reason", &r.Reason).Max(eventlog.MaxErrorBytes),
		}
	})

	ObserverByName = table.NewQuery(ObserverTable, "event_store namespace sequence name", "")
	ObserversIn    = table.NewQuery(ObserverTable, "event_store namespace", "", table.Locked)
	LockObserver   = table.With(ObserverByName, table.Locked)
)

// ObserverIn returns the look-up of [ObserversIn].
func ObserverIn(ns countersign.Namespace) ObserverRow {
	return ObserverRow{State: eventlog.ObserverState{Key: eventlog.ObserverKey{Sequence: eventlog.Sequence{Namespace: ns}}}}
}

// PagedCursor returns the cursor from which runners go on.
func (r ObserverRow) PagedCursor() uint64 {
	if r.PagedNext > 0 {
		return uint64(r.PagedNext) - 1
	}
	return r.State.Next
}

// Cursor returns how far the observer has come, with runners of any release.
func (r ObserverRow) Cursor() uint64 { return max(r.State.Next, r.PagedCursor()) }

// WithPagedCursor returns the row with its cursor moved from State.Next to PagedNext.
func (r ObserverRow) WithPagedCursor() ObserverRow {
	r.PagedNext = int64(r.State.Next) + 1 //nolint:gosec // a number of the feed
	r.State.Next = 0
	return r
}
